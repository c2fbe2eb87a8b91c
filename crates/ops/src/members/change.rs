//! Membership changes with retries, verified against the member list. A response can be lost
//! although the change was applied, and a healthy cluster rejects changes for a few seconds after a
//! disruption.

use super::MemberSpec;
use rusd_client::pb::sites::{AddStandbyRequest, SetRoleRequest};
use rusd_client::pb::{
    Member, MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MemberRemoveResponse,
};
use rusd_ctl::client::{Client, RpcError, method};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::print::stderr_line;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Code;

/// Timeout of one RPC. Removing the leader includes a leader transfer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long transient errors are retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often the reason for the wait is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(4);
/// Errors from members that have been connected for less than five seconds, or have just elected a
/// leader.
const TRANSIENT_ERRORS: [&str; 8] = [
    "etcdserver: unhealthy cluster",
    "etcdserver: leader changed",
    "etcdserver: no leader",
    "etcdserver: not leader",
    "etcdserver: too many requests",
    "etcdserver: request timed out",
    "etcdserver: request timed out, possibly due to previous leader failure",
    "etcdserver: request timed out, possibly due to connection lost",
];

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
pub async fn remove(client: &Client, id: u64) -> Outcome {
    let send = async || {
        let request = MemberRemoveRequest { id };
        client
            .call::<_, MemberRemoveResponse>(
                method::MEMBER_REMOVE,
                request,
                Some(Instant::now() + REQUEST_TIMEOUT),
            )
            .await
            .map(drop)
    };
    retry_until_listed("remove the member", client, send, |members| {
        members.iter().all(|member| member.id != id).then_some(())
    })
    .await
}

/// Adds a member. `before` holds the IDs of the existing members.
pub(super) async fn add(client: &Client, wanted: &MemberSpec, before: &[u64]) -> Outcome<Added> {
    let MemberSpec { ref peer_urls, is_learner, is_standby, .. } = *wanted;
    let send = async || {
        if is_standby {
            let request = AddStandbyRequest { peer_urls: peer_urls.clone() };
            return client
                .call(method::ADD_STANDBY, request, Some(Instant::now() + REQUEST_TIMEOUT))
                .await
                .map_err(explain);
        }
        let request = MemberAddRequest { peer_ur_ls: peer_urls.clone(), is_learner };
        client
            .call::<_, MemberAddResponse>(
                method::MEMBER_ADD,
                request,
                Some(Instant::now() + REQUEST_TIMEOUT),
            )
            .await
            .map(drop)
    };
    retry_until_listed("add the member", client, send, |members| {
        let added = find_new_member(members, peer_urls, before)?;
        Some(Added { id: added.id, members: members.to_vec() })
    })
    .await
}

/// Makes a voter a standby, or a standby a voter once it has caught up.
pub async fn set_role(client: &Client, id: u64, is_standby: bool) -> Outcome {
    let send = async || {
        let request = SetRoleRequest { id, is_standby };
        client
            .call(method::SET_ROLE, request, Some(Instant::now() + REQUEST_TIMEOUT))
            .await
            .map_err(explain)
    };
    retry_until_listed(&format!("change the role of {id:x}"), client, send, |members| {
        members
            .iter()
            .any(|member| member.id == id && member.is_learner == is_standby)
            .then_some(())
    })
    .await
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

/// Whether two lists have a URL in common.
pub fn overlap(these: &[String], those: &[String]) -> bool {
    these.iter().any(|this| those.iter().any(|that| normalize(this) == normalize(that)))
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
    client: &Client,
    send: impl AsyncFn() -> Result<(), RpcError>,
    found: impl Fn(&[Member]) -> Option<T>,
) -> Outcome<T> {
    let (began, mut last_report) = (Instant::now(), None::<Instant>);
    loop {
        let result = send().await;
        let listed = client.members(true, Some(Instant::now() + REQUEST_TIMEOUT)).await;
        if let Some(found) = listed.as_ref().ok().and_then(|response| found(&response.members)) {
            return Ok(found);
        }
        let failure = match (result, listed) {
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
        if !is_transient(&failure) || began.elapsed() > RETRY_TIMEOUT {
            return fail(FAILED, format!("failed to {what}: {failure}"));
        }
        if last_report.is_none_or(|last_report| last_report.elapsed() > REPORT_INTERVAL) {
            stderr_line(format_args!("waiting until the cluster is ready to {what}: {failure}"));
            last_report = Some(Instant::now());
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Whether a retry may succeed.
pub fn is_transient(failure: &RpcError) -> bool {
    failure.is_timeout
        || failure.code == Code::Unavailable
        || TRANSIENT_ERRORS.contains(&&failure.text[..])
}

#[test]
fn urls_are_compared_as_members_compare_them() {
    let urls = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
    assert!(are_same(&urls("http://a:1,http://b:1"), &urls("http://b:1,http://a:1/")));
    assert!(!are_same(&urls("http://a:1"), &urls("https://a:1")));
    assert!(overlap(&urls("http://a:1,http://b:1"), &urls("http://c:1, http://b:1/")));
    assert!(!overlap(&urls("http://a:1,http://b:1"), &urls("http://a:2")));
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

#[test]
fn only_transient_errors_are_retried() {
    let failure = |code, text: &str| RpcError::new(code, text);
    assert!(is_transient(&failure(Code::Unavailable, "etcdserver: unhealthy cluster")));
    assert!(is_transient(&RpcError::timed_out("it hangs".into())));
    assert!(!is_transient(&failure(
        Code::FailedPrecondition,
        "etcdserver: re-configuration failed due to not enough started members"
    )));
    assert!(!is_transient(&failure(Code::PermissionDenied, "etcdserver: permission denied")));
}
