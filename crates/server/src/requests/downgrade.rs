//! The Downgrade API (`etcdctl downgrade`): validates, enables and cancels a downgrade to the
//! previous minor version. A background task does the rest (`background::cluster_version`).
//!
//! ```text
//! enable 3.6 -> the target is replicated to all members
//!   -> the leader sets the cluster version to 3.6.0 -> snapshots also report 3.6.0
//! ```

use crate::error::DowngradeError;
use crate::requests::principal::Principal;
use crate::{Error, Server};
use rusd_config::names::major_minor;
use rusd_storage::apply::State;
use rusd_storage::command::{SetDowngrade, proposal::Command};

/// Major and minor of a version.
pub type MajorMinor = (u64, u64);

/// The target of the downgrade in progress, if any.
pub fn current_target(state: &State) -> Option<MajorMinor> {
    state.downgrade().as_deref().and_then(major_minor)
}

/// Whether `target` is exactly one minor version below `from`, the only downgrade allowed.
pub fn is_previous_minor(target: MajorMinor, from: MajorMinor) -> bool {
    target.0 == from.0 && target.1.checked_add(1) == Some(from.1)
}

/// Checks that a downgrade to `version` could start. Returns the cluster version as major.minor,
/// the form clients get.
pub async fn validate(server: &Server, version: &str) -> Result<String, Error> {
    let target = target_of(version).ok_or(DowngradeError::Format)?;
    check_target(server, target).await?;
    Ok(minor_version(&server.state))
}

/// Starts a downgrade.
pub async fn enable(
    server: &Server,
    version: &str,
    principal: &Principal,
) -> Result<String, Error> {
    let begin = async {
        let target = target_of(version).ok_or(DowngradeError::Format)?;
        check_target(server, target).await?;
        set(server, format!("{}.{}.0", target.0, target.1), principal).await
    };
    begin.await.inspect_err(|error| tracing::warn!(%error, "reject downgrade request"))?;
    Ok(minor_version(&server.state))
}

/// Cancels a downgrade. If there is none, etcd only logs that, and clients rely on it.
pub async fn cancel(server: &Server, principal: &Principal) -> Result<String, Error> {
    server.read.linearizable().await?;
    match current_target(&server.state) {
        Some(_) => set(server, String::new(), principal).await?,
        None => tracing::warn!(error = "no inflight downgrade job", "failed to cancel downgrade"),
    }
    Ok(minor_version(&server.state))
}

/// Writes the target to the log; an empty one ends the downgrade.
pub async fn set(server: &Server, target: String, principal: &Principal) -> Result<(), Error> {
    server
        .propose
        .submit_idempotent(Command::SetDowngrade(SetDowngrade { target }), principal)
        .await
        .map(drop)
}

async fn check_target(server: &Server, target: MajorMinor) -> Result<(), Error> {
    if server.state.cluster_version().is_empty() {
        return Err(DowngradeError::NoVersion.into());
    }
    server.read.linearizable().await?;
    let now = major_minor(&server.state.cluster_version()).ok_or(DowngradeError::NoVersion)?;
    if !is_previous_minor(target, now) {
        return Err(DowngradeError::Target.into());
    }
    if current_target(&server.state).is_some() {
        Err(DowngradeError::InProgress.into())
    } else {
        Ok(())
    }
}

fn minor_version(state: &State) -> String {
    state.cluster_version().rsplit_once('.').map_or_else(String::new, |(minor, _)| minor.into())
}

/// Parses a target: `3.6`, or a full semantic version of which only major and minor matter.
fn target_of(text: &str) -> Option<MajorMinor> {
    semantic(text).or_else(|| semantic(&format!("{text}.0")))
}

/// Parses `MAJOR.MINOR.PATCH[-PRERELEASE][+METADATA]` as leniently as Go's `semver`.
fn semantic(text: &str) -> Option<MajorMinor> {
    let (text, metadata) = text.split_once('+').unwrap_or((text, ""));
    let (text, pre_release) = text.split_once('-').unwrap_or((text, ""));
    let is_part = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let is_valid = |parts: &str| parts.is_empty() || parts.split('.').all(is_part);
    let number = |digits: &str| {
        let number =
            digits.parse::<i64>().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()));
        number.and_then(|number| u64::try_from(number).ok())
    };
    let mut numbers = text.splitn(3, '.').map(number);
    let (major, minor, _patch) = (numbers.next()??, numbers.next()??, numbers.next()??);
    (is_valid(metadata) && is_valid(pre_release)).then_some((major, minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd 3.7.1 accepts and rejects the same strings.
    #[test]
    fn targets_are_read_as_etcd_reads_them() {
        for text in [
            "3.6",
            "3.6.0",
            "3.6.5",
            "3.06",
            "03.6",
            "3.6.0-rc.1",
            "3.6.0-",
            "3.6.0-01",
            "3.6.0+x",
            "3.6.0+",
        ] {
            assert_eq!(target_of(text), Some((3, 6)), "{text}");
        }
        for text in [
            "v3.6",
            "3",
            "",
            ".",
            "3.",
            ".6",
            "3.6.",
            "3.6.x",
            " 3.6",
            "3.6+x",
            "3.6-rc.1",
            "99999999999999999999.1",
            "-3.6",
            "+3.6",
            "3.+6",
            "3.6.0.0",
            "3.6.9223372036854775808",
            "3.6.0-é",
            "3.6.0-a..b",
            "3.6.0-rc 1",
            "3.6.0+a_b",
            "3.0x6",
        ] {
            assert_eq!(target_of(text), None, "{text}");
        }
    }

    #[test]
    fn only_one_step_down_is_possible() {
        assert!(is_previous_minor((3, 6), (3, 7)));
        for (target, from) in [
            ((3, 5), (3, 7)),
            ((3, 7), (3, 7)),
            ((3, 8), (3, 7)),
            ((2, 6), (3, 7)),
            ((3, u64::MAX), (3, 0)),
        ] {
            assert!(!is_previous_minor(target, from), "{target:?} from {from:?}");
        }
    }
}
