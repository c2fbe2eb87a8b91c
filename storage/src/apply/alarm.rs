//! Applies alarm commands: activate and disarm.

use super::StateParts;
use crate::command::state::{AlarmMember, delta};
use crate::command::{Alarm, AlarmType, ApplyResult, Response, alarm::Action};

/// Raises or disarms one alarm and returns it, even if it was already active. The response is empty
/// for `NoAlarm`, or when disarming an inactive alarm.
pub fn alarm(parts: &StateParts, change: &Alarm) -> ApplyResult {
    let member = AlarmMember { member_id: change.member_id, r#type: change.r#type };
    let mut alarms = parts.alarms.write();
    let raise = change.action == Action::Activate as i32;
    let changed = if raise {
        alarms.raise(change.member_id, change.r#type)
    } else {
        alarms.disarm(change.member_id, change.r#type)
    };
    drop(alarms);
    if changed {
        parts.delta(if raise {
            delta::Delta::AlarmOn(member)
        } else {
            delta::Delta::AlarmOff(member)
        });
    }
    let touched = changed || (raise && change.r#type != AlarmType::NoAlarm as i32);
    Ok(Response::Alarms {
        revision: parts.store.revision(),
        alarms: if touched { vec![member] } else { Vec::new() },
    })
}
