//! Membership changes with retries, verified against the member list. A response can be lost
//! although the change was applied, and a healthy cluster rejects changes for a few seconds after a
//! disruption.

use super::MemberSpec;
use super::target::{Target, is_transient};
use crate::status::{Inspector, MemberRole};
use futures::future::join_all;
use rusd_client::pb::sites::{AddStandbyRequest, RecordSwitchRequest, SetRoleRequest};
use rusd_client::pb::{Member, MemberAddRequest, MemberRemoveRequest};
use rusd_ctl::client::{Client, Deadline, RpcError, method};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::print::stderr_escaped;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

/// A member that takes longer to record a switch is left out.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long transient errors are retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often the reason for the wait is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(4);
/// The error for a promotion that is premature.
pub(super) const NOT_READY: &str =
    "etcdserver: can only promote a learner member which is in sync with leader";

/// A member that was added.
pub struct Added {
    pub id: u64,
    /// All members, including the new one.
    pub members: Vec<Member>,
}

/// Removes a member permanently.
pub async fn remove(target: &Target<'_>, id: u64) -> Outcome {
    let send = async |client: &Client, deadline| {
        client.call(method::MEMBER_REMOVE, MemberRemoveRequest { id }, deadline).await
    };
    retry_until_listed("remove the member", target, send, |members| {
        members.iter().all(|member| member.id != id).then_some(())
    })
    .await
}

/// Adds a member. `before` holds the IDs of the existing members.
pub(super) async fn add(
    target: &Target<'_>,
    wanted: &MemberSpec,
    before: &[u64],
) -> Outcome<Added> {
    let peer_urls = &wanted.peer_urls;
    let send = async |client: &Client, deadline| {
        let is_learner = match wanted.role {
            MemberRole::Voter | MemberRole::PendingVoter => false,
            MemberRole::Learner | MemberRole::Canary => true,
            MemberRole::Standby => {
                let request = AddStandbyRequest { peer_urls: peer_urls.clone() };
                return client.call(method::ADD_STANDBY, request, deadline).await.map_err(explain);
            }
        };
        let request = MemberAddRequest { peer_ur_ls: peer_urls.clone(), is_learner };
        client.call(method::MEMBER_ADD, request, deadline).await
    };
    retry_until_listed("add the member", target, send, |members| {
        let added = find_new_member(members, peer_urls, before)?;
        Some(Added { id: added.id, members: members.to_vec() })
    })
    .await
}

/// Makes a voter a standby, or a standby a voter once it has caught up.
pub async fn set_role(target: &Target<'_>, id: u64, name: &str, is_standby: bool) -> Outcome {
    let send = async |client: &Client, deadline| {
        let request = SetRoleRequest { id, is_standby };
        client.call(method::SET_ROLE, request, deadline).await.map_err(explain)
    };
    retry_until_listed(&format!("change the role of {name}"), target, send, |members| {
        members
            .iter()
            .any(|member| member.id == id && member.is_learner == is_standby)
            .then_some(())
    })
    .await
}

/// Tells these members which voters are meant. Only `rusd status` and a repeated command use the
/// record, and release 0.5.0 keeps none, so a failure stops nothing.
pub async fn record_switch(inspector: &Inspector, endpoints: &[String], from: &[u64], to: &[u64]) {
    let record = async |endpoint: &String| {
        let request = RecordSwitchRequest { from: from.into(), to: to.into() };
        inspector.client(endpoint).await?.call::<_, ()>(method::RECORD_SWITCH, request, None).await
    };
    join_all(endpoints.iter().map(|endpoint| timeout(RECORD_TIMEOUT, record(endpoint)))).await;
}

/// Rewords etcd's errors for a standby.
fn explain(error: RpcError) -> RpcError {
    match error.code {
        Code::Unimplemented => {
            RpcError::new(error.code, "a member knows no standbys; upgrade all members first")
        }
        _ if error.text.contains("too many learner") => {
            RpcError::new(error.code, "the cluster has three standbys already")
        }
        _ if error.is(NOT_READY) => RpcError::new(Code::Unavailable, "it has not caught up"),
        _ => error,
    }
}

/// Finds the new member with these URLs. An existing member does not count: it may be the very
/// reason that the add was rejected.
fn find_new_member<'m>(
    members: &'m [Member],
    peer_urls: &[String],
    before: &[u64],
) -> Option<&'m Member> {
    members
        .iter()
        .find(|member| !before.contains(&member.id) && are_same(&member.peer_ur_ls, peer_urls))
}

/// Strips whitespace and trailing slashes, which members ignore.
fn normalize(url: &str) -> &str {
    url.trim().trim_end_matches('/')
}

/// Whether two lists have the same URLs, in whatever order.
pub fn are_same(these: &[String], those: &[String]) -> bool {
    let sorted = |urls: &[String]| {
        let mut urls: Vec<String> = urls.iter().map(|url| normalize(url).to_owned()).collect();
        urls.sort();
        urls
    };
    sorted(these) == sorted(those)
}

/// Retries a change until the member list reflects it, which `found` detects.
async fn retry_until_listed<T>(
    what: &str,
    target: &Target<'_>,
    send: impl AsyncFn(&Client, Deadline) -> Result<(), RpcError>,
    found: impl Fn(&[Member]) -> Option<T>,
) -> Outcome<T> {
    let (began, mut last_report) = (Instant::now(), None::<Instant>);
    let mut is_made = false;
    loop {
        let result = if is_made { Ok(()) } else { target.ask(&send).await };
        is_made = result.is_ok();
        let listed =
            target.ask(async |client, deadline| client.members(true, deadline).await).await;
        if let Some(found) = listed.as_ref().ok().and_then(|response| found(&response.members)) {
            return Ok(found);
        }
        let failure = match (result, listed) {
            // An earlier attempt may have caused this refusal, and only the list would tell.
            (Err(refusal), Err(unlisted))
                if !is_transient(&refusal.error) && last_report.is_some() =>
            {
                unlisted
            }
            (Err(failure), _) | (Ok(()), Err(failure)) => failure,
            (Ok(()), Ok(_)) => {
                return fail(
                    FAILED,
                    format!(
                        "the request to {what} succeeded, but the member list does not show the \
                         change"
                    ),
                );
            }
        };
        if !is_transient(&failure.error) || began.elapsed() > RETRY_TIMEOUT {
            return fail(FAILED, format!("failed to {what} at {failure}"));
        }
        if last_report.is_none_or(|last_report| last_report.elapsed() > REPORT_INTERVAL) {
            stderr_escaped(format_args!("waiting until the cluster is ready to {what}: {failure}"));
            last_report = Some(Instant::now());
        }
        sleep(RETRY_DELAY).await;
    }
}

#[test]
fn urls_are_compared_as_members_compare_them() {
    let urls = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
    assert!(are_same(&urls("http://a:1,http://b:1"), &urls("http://b:1,http://a:1/")));
    assert!(!are_same(&urls("http://a:1"), &urls("https://a:1")));
}

#[test]
fn existing_member_is_not_taken_for_the_new_one() {
    let urls = ["http://b:1".to_owned()];
    let member = |id| Member { id, peer_ur_ls: urls.to_vec(), ..Member::default() };
    let found =
        |members: &[Member]| find_new_member(members, &urls, &[1, 2]).map(|member| member.id);
    assert_eq!(found(&[member(2)]), None);
    assert_eq!(found(&[member(2), member(3)]), Some(3));
}
