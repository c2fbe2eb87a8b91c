//! Waits for a new member to start and catch up, promotes it if necessary, and reports progress.

use super::POLL_INTERVAL;
use super::change::NOT_READY;
use super::target::{Failure, Target, is_transient};
use crate::status::{Inspector, Listing, MemberRole, own_urls};
use rusd_client::pb::{Member, MemberPromoteRequest};
use rusd_ctl::client::{http_get, method};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::print::{stderr_escaped, stdout};
use rusd_gocompat::{escape_unprintable, format_duration};
use serde::Deserialize;
use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How often progress is printed. With `POLL_INTERVAL` added, this stays below five seconds.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);
/// The error for a promotion that is repeated.
const ALREADY_VOTER: &str = "etcdserver: can only promote a learner member";

/// Waits for one member.
pub struct CatchUpWaiter<'a> {
    pub inspector: &'a Inspector,
    pub target: &'a Target<'a>,
    pub name: &'a str,
    pub id: u64,
    /// The role that it is to have.
    pub role: MemberRole,
}

/// The Raft status in `/debug/vars`.
#[derive(Debug, Default, Deserialize)]
struct Vars {
    #[serde(rename = "raft.status", default)]
    raft: Raft,
}

#[derive(Debug, Default, Deserialize)]
struct Raft {
    #[serde(default)]
    commit: u64,
    /// Each member's match index. Only the leader has it.
    #[serde(default)]
    progress: HashMap<String, Progress>,
    /// The effective voters. etcd does not report them.
    voters: Option<Vec<String>>,
}

#[derive(Debug, Default, Deserialize)]
struct Progress {
    #[serde(rename = "match", default)]
    matched: u64,
}

impl CatchUpWaiter<'_> {
    /// Waits for at most `limit`, unless that is zero. `resume` is the command that waits again.
    pub async fn wait(&self, limit: Duration, resume: &str) -> Outcome {
        let began = Instant::now();
        let (mut waits_for, mut next, mut target_index) =
            ("no progress reported yet".to_owned(), Instant::now() + POLL_INTERVAL, None);
        loop {
            let result = {
                let mut poll = pin!(self.inspect(&mut target_index));
                loop {
                    tokio::select! {
                        result = &mut poll => break result?,
                        () = sleep_until(next) => {
                            stderr_escaped(format_args!("waiting for {}: {waits_for}", self.name));
                            next = Instant::now() + REPORT_INTERVAL;
                        }
                    }
                }
            };
            match result {
                Some(missing) => waits_for = missing,
                None => break,
            }
            if !limit.is_zero() && began.elapsed() >= limit {
                let (name, limit) = (self.name, format_duration(limit));
                return fail(
                    FAILED,
                    format!(
                        "{name} is a member, but is not ready after {limit}: {waits_for}. To go \
                         on waiting: `{resume}`"
                    ),
                );
            }
            sleep(POLL_INTERVAL).await;
        }
        let (name, role) = (escape_unprintable(self.name), self.role.name());
        stdout(format!("{name} has caught up and is a {role}.\n").as_bytes());
        Ok(())
    }

    /// Whether the member list shows it as a learner.
    pub async fn is_learner_now(&self) -> bool {
        let listed = self.members().await.unwrap_or_default();
        listed.iter().any(|member| member.id == self.id && member.is_learner)
    }

    /// Returns what is still pending, or `None` when done. `target_index` is the commit index at
    /// the time the member first responded.
    async fn inspect(&self, target_index: &mut Option<u64>) -> Outcome<Option<String>> {
        let members = match self.members().await {
            Ok(members) => members,
            Err(why) => return Ok(Some(format!("cluster unavailable: {why}"))),
        };
        let Some(member) = members.iter().find(|member| member.id == self.id) else {
            return fail(
                FAILED,
                format!("{} ({:x}) was removed in the meantime", self.name, self.id),
            );
        };
        let vars = self.vars(&member.client_ur_ls).await;
        if member.client_ur_ls.is_empty() {
            return Ok(Some(match vars.iter().find_map(|raft| self.lag(raft)) {
                Some(lag) => format!("receiving data, {lag} entries behind"),
                None => "not started yet. If it was started, check its log".into(),
            }));
        }
        let seen = match self.inspector.inspect(&member.client_ur_ls).await {
            Ok(seen) => seen,
            Err(unreachable) => {
                return Ok(Some(format!(
                    "started, but unreachable at {}: {}",
                    unreachable.endpoint, unreachable.why
                )));
            }
        };
        if let Some(other) = seen.id().filter(|id| *id != self.id) {
            return Ok(Some(format!(
                "started, but member {other:x} responds at {}",
                seen.endpoint
            )));
        }
        if target_index.is_none() {
            // That member has just served a linearizable list, so it is current.
            let status = self.target.ask(async |client, deadline| client.status(deadline).await);
            *target_index = status.await.ok().map(|status| status.raft_index);
        }
        let Some(target_index) = *target_index else {
            return Ok(Some("started, but no other member reports its commit index".into()));
        };
        let is_rusd = seen.page.text.lines().any(|line| line.starts_with("rusd_"));
        let applied = seen.status.map_or(target_index, |status| status.raft_applied_index);
        if applied < target_index {
            return Ok(Some(format!("catching up, {} entries behind", target_index - applied)));
        }
        if member.is_learner && self.role.is_listed_as_voter() {
            return self.promote().await;
        }
        let is_done = !self.role.is_listed_as_voter() || votes(self.id, is_rusd, &vars);
        Ok((!is_done).then(|| "caught up, promotion pending".into()))
    }

    async fn members(&self) -> Result<Vec<Member>, Failure> {
        let listing = self.target.ask(async |client, end| Listing::of(client, true, end).await);
        let response = listing.await?;
        let members = &response.members;
        let own =
            |member: &Member| Member { client_ur_ls: own_urls(member, members), ..member.clone() };
        Ok(members.iter().map(own).collect())
    }

    /// Promotes the member if it is ready.
    async fn promote(&self) -> Outcome<Option<String>> {
        let request = MemberPromoteRequest { id: self.id };
        let promoted = self.target.ask(async |client, deadline| {
            client.call::<_, ()>(method::MEMBER_PROMOTE, request, deadline).await
        });
        match promoted.await {
            Ok(()) => Ok(None),
            Err(failure) if failure.error.is(ALREADY_VOTER) => Ok(None),
            Err(failure) if failure.error.is(NOT_READY) => {
                Ok(Some("started, but must catch up before promotion".into()))
            }
            // The request may have been applied anyway, or the rejection may be temporary.
            Err(failure) if is_transient(&failure.error) => {
                Ok(Some(format!("not promoted yet: {failure}")))
            }
            Err(failure) => fail(FAILED, format!("failed to promote {} at {failure}", self.name)),
        }
    }

    /// Its replication lag in entries, if a leader reports it.
    fn lag(&self, raft: &Raft) -> Option<u64> {
        let matched = raft
            .progress
            .get(&format!("{:x}", self.id))
            .map(|progress| progress.matched)
            .filter(|matched| *matched > 0)?;
        Some(raft.commit.saturating_sub(matched))
    }

    /// Fetches the Raft status from the voters and from `urls`, skipping those that do not
    /// respond.
    async fn vars(&self, urls: &[String]) -> Vec<Raft> {
        let requests = self.target.endpoints().iter().chain(urls).map(|endpoint| async move {
            let (_, mut stream) = self.inspector.dial(endpoint).await.ok()?;
            let page =
                timeout(REQUEST_TIMEOUT, http_get(&mut stream, "/debug/vars")).await.ok()?.ok()?;
            serde_json::from_str::<Vars>(&page.text).ok().map(|vars| vars.raft)
        });
        futures::future::join_all(requests).await.into_iter().flatten().collect()
    }
}

/// Whether a member listed as a voter really votes. rusd lists a pending voter before its vote
/// counts, so some member must confirm it. etcd and early builds of rusd have only the list.
fn votes(id: u64, is_rusd: bool, vars: &[Raft]) -> bool {
    let id = format!("{id:x}");
    let reported: Vec<&Vec<String>> = vars.iter().filter_map(|raft| raft.voters.as_ref()).collect();
    if reported.is_empty() {
        return !is_rusd || !vars.is_empty();
    }
    reported.iter().any(|voters| voters.contains(&id))
}

#[test]
fn rusd_voter_counts_once_a_member_reports_it() {
    let reported = |voters: &[&str]| Raft {
        voters: Some(voters.iter().map(ToString::to_string).collect()),
        ..Raft::default()
    };
    assert!(!votes(0xc, true, &[]), "no member has responded");
    assert!(!votes(0xc, true, &[reported(&["a", "b"])]));
    assert!(votes(0xc, true, &[reported(&["a", "b"]), reported(&["a", "b", "c"])]));
    assert!(votes(0xc, false, &[]) && votes(0xc, false, &[Raft::default()]));
}

#[test]
fn parses_raft_status_from_debug_vars() {
    let read = |text: &str| serde_json::from_str::<Vars>(text).expect("it is JSON").raft;
    let rusd = read(
        r#"{"cmdline": [], "raft.status": {"commit": 9, "progress": {"a": {"match": 7}}, "voters": ["b"]}}"#,
    );
    assert_eq!(
        (rusd.commit, rusd.progress["a"].matched, rusd.voters.as_deref()),
        (9, 7, Some(&["b".to_owned()][..]))
    );
    let etcd = read(
        r#"{"raft.status": {"id": "a", "commit": 9, "progress": {"a": {"match": 7, "next": 8, "state": "StateReplicate"}}}}"#,
    );
    assert_eq!((etcd.voters, etcd.progress["a"].matched), (None, 7));
    assert_eq!(read("{}").voters, None);
}
