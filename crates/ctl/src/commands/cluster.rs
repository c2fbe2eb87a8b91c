//! Cluster maintenance commands: `alarm`, `move-leader`, `downgrade`.

use super::member::resolve_member;
use crate::Invocation;
use crate::client::{client, client_of, method};
use crate::exit::{BAD_ARGS, Exit, Outcome, fail};
use crate::log;
use crate::pb::alarm_request::AlarmAction;
use crate::pb::downgrade_request::DowngradeAction;
use crate::pb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DowngradeRequest, DowngradeResponse,
    MoveLeaderRequest, MoveLeaderResponse,
};
use crate::print::{Fields, OutputBuffer, Printer};

fn alarm_name(alarm: &AlarmMember) -> String {
    AlarmType::try_from(alarm.alarm)
        .map_or_else(|_| alarm.alarm.to_string(), |known| known.as_str_name().to_owned())
}

fn print_alarms(printer: Printer, response: &AlarmResponse) -> Outcome {
    let simple = |text: &mut OutputBuffer| {
        for alarm in &response.alarms {
            let member = (alarm.member_id != 0).then(|| format!("memberID:{}", alarm.member_id));
            let kind = (alarm.alarm != 0).then(|| format!("alarm:{}", alarm_name(alarm)));
            text.line(member.into_iter().chain(kind).collect::<Vec<_>>().join(" "));
        }
    };
    let fields = |fields: &mut Fields| {
        fields.header(response.header.as_ref());
        for alarm in &response.alarms {
            fields.id("MemberID", alarm.member_id);
            fields.field("AlarmType", alarm_name(alarm));
            fields.gap();
        }
    };
    printer.show(response, simple, fields)
}

pub async fn alarms(mut call: Invocation) -> Outcome {
    call.expect_args(0, "alarm list command accepts no arguments")?;
    let (client, printer, deadline) = call.connect().await?;
    print_alarms(printer, &client.call(method::ALARM, AlarmRequest::default(), deadline).await?)
}

pub async fn disarm(mut call: Invocation) -> Outcome {
    call.expect_args(0, "alarm disarm command accepts no arguments")?;
    let (client, printer, deadline) = call.connect().await?;
    let raised: AlarmResponse =
        client.call(method::ALARM, AlarmRequest::default(), deadline).await?;
    // The printed response merges several, so it has no header.
    let mut disarmed = AlarmResponse::default();
    for alarm in raised.alarms {
        let request = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let response: AlarmResponse = client.call(method::ALARM, request, deadline).await?;
        disarmed.alarms.extend(response.alarms);
    }
    print_alarms(printer, &disarmed)
}

pub async fn move_leader(mut call: Invocation) -> Outcome {
    call.expect_args(1, "move-leader command needs 1 argument")?;
    let settings = call.settings().await?;
    // Authenticate before looking for the leader.
    let (any_client, deadline) = (client(&settings).await?, settings.deadline());
    let target_id = resolve_member(&any_client, &call.arg(0), deadline)
        .await
        .map_err(|message| Exit::Error(BAD_ARGS, message))?;
    for endpoint in &settings.endpoints {
        let client = client_of(&settings, std::slice::from_ref(endpoint), log::CLIENT).await?;
        let status = client.status(deadline).await?;
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            let moved: MoveLeaderResponse =
                client.call(method::MOVE_LEADER, MoveLeaderRequest { target_id }, deadline).await?;
            let simple =
                format!("Leadership transferred from {:x} to {target_id:x}", status.leader);
            return settings.printer.show_without_fields(&moved, |text| text.line(simple));
        }
    }
    fail(BAD_ARGS, format!("no leader endpoint given at [{}]", settings.endpoints.join(" ")))
}

async fn downgrade(
    mut call: Invocation,
    action: DowngradeAction,
    version: String,
    name: &str,
) -> Outcome {
    let (client, printer, deadline) = call.connect().await?;
    let response: DowngradeResponse = client
        .call(method::DOWNGRADE, DowngradeRequest { action: action.into(), version }, deadline)
        .await?;
    let simple = format!("Downgrade {name} success, cluster version {}", response.version);
    printer.show_without_fields(&response, |text| text.line(simple))
}

/// The target version of a downgrade.
fn version(call: &Invocation) -> Outcome<String> {
    match &call.args[..] {
        [] => fail(BAD_ARGS, "TARGET_VERSION not provided"),
        [version] if version.is_empty() => fail(BAD_ARGS, "target version not provided"),
        [_] => Ok(call.arg(0)),
        _ => fail(BAD_ARGS, "too many arguments"),
    }
}

pub async fn validate_downgrade(call: Invocation) -> Outcome {
    let version = version(&call)?;
    downgrade(call, DowngradeAction::Validate, version, "validate").await
}

pub async fn enable_downgrade(call: Invocation) -> Outcome {
    let version = version(&call)?;
    downgrade(call, DowngradeAction::Enable, version, "enable").await
}

pub async fn cancel_downgrade(call: Invocation) -> Outcome {
    downgrade(call, DowngradeAction::Cancel, String::new(), "cancel").await
}
