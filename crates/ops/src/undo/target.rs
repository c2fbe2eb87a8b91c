//! Resolves the target revision from a number or a time. etcd stores no timestamps, but rusd
//! members sample their revision and keep the samples for a while.

use super::plan::Confirmation;
use crate::kv::cluster::Cluster;
use crate::kv::range::KeyRange;
use chrono::{SecondsFormat, Utc};
use futures::stream::{FuturesUnordered, StreamExt};
use rusd_ctl::args::Flags;
use rusd_ctl::client::http_get;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_gocompat::format_duration;
use serde::Deserialize;
use std::cmp::Reverse;
use std::io;
use std::time::Duration;
use tokio::time::timeout;

/// The HTTP path at which a member serves its samples.
const TIMES_PATH: &str = "/rusd/revisions";
/// A sample may be older than requested by this much, or by 10%: members take one every 5 seconds
/// while there are writes, and thin out old ones.
const MAX_SAMPLE_GAP: Duration = Duration::from_secs(10);

/// One member's samples.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub struct RevisionTimes {
    /// How long it has been sampling.
    known_seconds: f64,
    /// Pairs of an age in seconds and the revision current at that time, oldest first.
    revisions: Vec<(f64, i64)>,
    /// For each of them, the age by the member's running time alone. Older releases omit it.
    #[serde(default)]
    least_seconds: Vec<f64>,
}

impl RevisionTimes {
    /// The newest sampled revision that is at least `ago` old, and its age.
    fn before(&self, ago: Duration) -> Option<(i64, Duration)> {
        let (seconds, revision) =
            self.revisions.iter().rfind(|(seconds, _)| *seconds >= ago.as_secs_f64())?;
        Some((*revision, Duration::try_from_secs_f64(*seconds).ok()?))
    }

    /// Whether the choice of [`Self::before`] rests on a system clock that nothing confirms. The
    /// member was down or asleep meanwhile, or its clock was set, and it cannot tell which.
    fn is_uncertain(&self, ago: Duration) -> bool {
        let chosen = self.revisions.iter().rposition(|(seconds, _)| *seconds >= ago.as_secs_f64());
        let least = chosen.and_then(|index| self.least_seconds.get(index));
        least.is_some_and(|least| least + tolerance(ago).as_secs_f64() < ago.as_secs_f64())
    }

    /// A lower bound on a revision's age; `None` if it predates all samples.
    pub fn of(&self, revision: i64) -> Option<Duration> {
        let index = self
            .revisions
            .iter()
            .position(|(_, known)| *known >= revision)
            .filter(|index| *index > 0)?;
        Duration::try_from_secs_f64(self.revisions[index].0).ok()
    }
}

/// A revision's age, from the endpoint with the tightest bound.
pub fn age(times: &[RevisionTimes], revision: i64) -> Option<Duration> {
    times
        .iter()
        .filter_map(|times| times.of(revision))
        .max()
        .map(|age| Duration::from_secs(age.as_secs()))
}

/// Resolves `--before`, or the revision flag named `flag`. `None` if neither is set.
pub async fn find(
    flag: &str,
    flags: &Flags,
    cluster: &Cluster,
    keys: &KeyRange,
    confirmation: Confirmation,
) -> Outcome<Option<i64>> {
    match (flags.is_set(flag), flags.is_set("before")) {
        (true, true) => fail(USAGE_ERROR, format!("--{flag} and --before are mutually exclusive")),
        (true, _) if flags.int(flag) < 1 => fail(USAGE_ERROR, "revisions begin at 1"),
        (true, _) => Ok(Some(flags.int(flag))),
        (_, true) if flags.duration("before").is_zero() => {
            fail(USAGE_ERROR, "--before must be a positive duration, such as 5m")
        }
        (_, true) => at(flags.duration("before"), cluster, keys, confirmation).await.map(Some),
        _ => Ok(None),
    }
}

async fn at(
    ago: Duration,
    cluster: &Cluster,
    keys: &KeyRange,
    confirmation: Confirmation,
) -> Outcome<i64> {
    // A flag's duration is at most 292 years.
    let time = (Utc::now() - ago).to_rfc3339_opts(SecondsFormat::Millis, true);
    rusd_ctl::print::stderr_line(format_args!("The requested time is {time}."));
    let times = times(cluster).await;
    let advice = format!(
        "Run `rusd undo` without --before and --to-revision to list recent deletions of {} \
             with their revisions",
        keys.described
    );
    let Some(longest) = times.iter().map(|times| times.known_seconds).reduce(f64::max) else {
        return fail(
            FAILED,
            format!("no endpoint has revision timestamps: etcd does not record them. {advice}"),
        );
    };
    let nearest = times
        .iter()
        .filter_map(|times| Some((times.is_uncertain(ago), times.before(ago)?)))
        .max_by_key(|(is_uncertain, (revision, age))| (!is_uncertain, *revision, Reverse(*age)));
    let Some((is_uncertain, (revision, age))) = nearest else {
        let known = format_duration(Duration::from_secs(longest as u64));
        return fail(
            FAILED,
            format!(
                "members have revision timestamps only for the last {known}. \
             {advice}"
            ),
        );
    };
    let (requested, sample_age) =
        (format_duration(ago), format_duration(Duration::from_secs(age.as_secs())));
    if !is_too_old(age, ago) && !is_uncertain {
        rusd_ctl::print::stderr_line(format_args!(
            "{sample_age} ago the current revision was {revision}."
        ));
        return Ok(revision);
    }
    let message = if is_uncertain {
        format!(
            "the time is uncertain, because the members were down or asleep since then, or their \
             clocks were set. If the clocks are right, the revision was {revision}, sampled \
             {sample_age} ago"
        )
    } else {
        // Either nothing was written in between, or it was not sampled.
        format!(
            "the latest known revision from at least {requested} ago is {revision}, sampled \
             {sample_age} ago"
        )
    };
    if confirmation == Confirmation::Yes {
        return fail(
            FAILED,
            format!(
                "{message}. To go back that far, use --to-revision={revision} instead of --before"
            ),
        );
    }
    rusd_ctl::print::stderr_line(format_args!("Warning: {message}."));
    Ok(revision)
}

/// Whether a sample of this age is so much older than `ago` that the operator may not want it.
fn is_too_old(age: Duration, ago: Duration) -> bool {
    age.saturating_sub(ago) > tolerance(ago)
}

/// By how much the chosen moment may differ from `ago`.
fn tolerance(ago: Duration) -> Duration {
    MAX_SAMPLE_GAP.max(ago / 10)
}

/// Once one member has sent its samples, another that hangs delays the command only this long.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// Fetches the samples of every endpoint that has them.
pub async fn times(cluster: &Cluster) -> Vec<RevisionTimes> {
    let fetch = |endpoint| async move {
        timeout(cluster.settings.command_timeout, fetch_times(cluster, endpoint))
            .await
            .ok()?
            .ok()?
    };
    let mut pending: FuturesUnordered<_> =
        cluster.client.endpoints().iter().map(String::as_str).map(fetch).collect();
    let mut found = Vec::new();
    loop {
        let wait = if found.is_empty() { Duration::MAX } else { STRAGGLER_TIMEOUT };
        match timeout(wait, pending.next()).await {
            Ok(Some(times)) => found.extend(times),
            Ok(None) | Err(_) => return found,
        }
    }
}

/// Revisions, each with the Unix milliseconds by which it was written. Empty on etcd.
pub async fn clock(cluster: &Cluster) -> Vec<(i64, i64)> {
    let longest = times(cluster).await.into_iter().max_by_key(|times| times.revisions.len());
    let Some(times) = longest else { return Vec::new() };
    let now_ms = Utc::now().timestamp_millis();
    let samples = times.revisions.into_iter().chain([(0.0, i64::MAX)]);
    samples
        .map(|(age, revision)| (revision, now_ms.saturating_sub((age * 1000.0) as i64)))
        .collect()
}

async fn fetch_times(cluster: &Cluster, endpoint: &str) -> io::Result<Option<RevisionTimes>> {
    let mut stream = cluster.client.dial_http_at(endpoint).await?;
    Ok(read(&http_get(&mut stream, TIMES_PATH).await?.text))
}

fn read(page: &str) -> Option<RevisionTimes> {
    serde_json::from_str(page).ok()
}

#[test]
fn times_map_to_revisions_and_back() {
    let page = r#"{"known_seconds":90.5,"revisions":[[90.5,7],[60,9],[5,20]]}"#;
    let times = read(page).expect("a valid response");
    let before = |seconds| times.before(Duration::from_secs(seconds)).map(|(revision, _)| revision);
    assert_eq!(
        (before(91), before(90), before(60), before(30), before(5), before(1)),
        (None, Some(7), Some(9), Some(9), Some(20), Some(20))
    );
    assert_eq!(
        (times.of(7), times.of(8), times.of(21)),
        (None, Some(Duration::from_secs(60)), None)
    );
    assert_eq!(times.before(Duration::from_secs(30)), Some((9, Duration::from_secs(60))));
    for wrong in ["", "{}", "hello"] {
        assert_eq!(read(wrong), None);
    }
}

#[test]
fn sample_may_be_slightly_older_than_requested() {
    let is_too_old = |age, ago| is_too_old(Duration::from_secs(age), Duration::from_secs(ago));
    assert_eq!(
        [(11, 1), (12, 1), (330, 300), (331, 300)].map(|(age, ago)| is_too_old(age, ago)),
        [false, true, false, true]
    );
}

#[test]
fn a_time_across_a_sleep_or_a_step_of_the_clock_is_uncertain() {
    let page = r#"{"known_seconds":28900,"revisions":[[28900,7],[28830,9],[20,12]],
        "least_seconds":[100,30,20]}"#;
    let times = read(page).expect("a valid response");
    let is_uncertain = |seconds| times.is_uncertain(Duration::from_secs(seconds));
    assert_eq!([15, 35, 60, 28_830].map(is_uncertain), [false, false, true, true]);
}
