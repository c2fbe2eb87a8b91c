//! `rusd compare` and `rusd accept-majority`: show how the members' data differs, and decide.
//!
//! The comparison reads every key from every member at one revision, a page at a time, and walks
//! through the sorted keys side by side. So its memory does not grow with the store.

use crate::status::local::apply_by_default;
use crate::status::{
    Inspector, LocalConnection, Member, PROBE_TIMEOUT, inspect_cluster, why_unlisted,
};
use rusd_client::pb::repair::{AcceptMajorityRequest, AcceptMajorityResponse};
use rusd_client::pb::{KeyValue, RangeRequest};
use rusd_ctl::Invocation;
use rusd_ctl::args::{Command, DEFAULT_COMMAND, text};
use rusd_ctl::client::{Client, method};
use rusd_ctl::exit::{Exit, FAILED, Outcome, fail};
use rusd_ctl::native::{NativeCommand, USAGE_ERROR};
use rusd_ctl::print::{stderr_line, stdout};
use rusd_gocompat::{escape_unprintable, shell_quote};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// A page of the largest values then takes about 100 MB.
const PAGE_KEYS: i64 = 64;
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// More differences are only counted.
const MAX_SHOWN_KEYS: usize = 100;
/// How much of a value is shown, from the first byte that differs.
const EXCERPT_BYTES: usize = 24;

static COMPARE: Command = Command {
    usage: "compare",
    about: "Show the keys in which the members' data differs",
    details: "Reads all keys from every reachable member at one revision, also from a member\n\
              that has left service because it differs. For each key that differs it prints\n\
              which members have which version, for up to 100 keys. It changes nothing.\n\n\
              Exits with 0 if no key differs, and with 1 otherwise.\n",
    examples: "rusd compare",
    ..DEFAULT_COMMAND
};

static ACCEPT_MAJORITY: Command = Command {
    usage: "accept-majority NAME",
    about: "Replace a diverged member's data by the majority's",
    details: "The member first writes its own data to a snapshot file in the directory\n\
              `replaced` of its data dir. It then fetches the majority's state, and serves\n\
              again. Run `rusd compare` first, because a majority can be wrong.\n",
    examples: "rusd accept-majority b",
    ..DEFAULT_COMMAND
};

/// `rusd compare`. `find_local` is called if no endpoints are given.
pub fn compare(find_local: fn() -> Option<LocalConnection>) -> NativeCommand {
    NativeCommand::new(&COMPARE, move |mut call| {
        apply_by_default(&mut call, find_local);
        Box::pin(run_compare(call))
    })
}

/// `rusd accept-majority`. `find_local` is called if no endpoints are given.
pub fn accept_majority(find_local: fn() -> Option<LocalConnection>) -> NativeCommand {
    NativeCommand::new(&ACCEPT_MAJORITY, move |mut call| {
        apply_by_default(&mut call, find_local);
        Box::pin(run_accept(call))
    })
}

async fn connect(inspector: &Inspector, member: &Member) -> Outcome<Client> {
    let name = escape_unprintable(&member.name);
    let Some(endpoint) = member.endpoint.as_ref().filter(|_| member.is_reachable()) else {
        return fail(
            FAILED,
            format!(
                "{name} is unreachable at {}: {}",
                member.endpoint.as_deref().unwrap_or("any URL"),
                member.error.as_deref().unwrap_or_default()
            ),
        );
    };
    inspector
        .client(endpoint)
        .await
        .or_else(|error| fail(FAILED, format!("{name} at {endpoint}: {error}")))
}

async fn run_accept(mut call: Invocation) -> Outcome {
    let [name] = &call.args[..] else { return fail(USAGE_ERROR, "name one member") };
    let name = text(name).to_string();
    let inspector = Inspector::new(call.settings().await?, PROBE_TIMEOUT)?;
    let cluster = inspect_cluster(&inspector).await?;
    let Some(member) = cluster.members.iter().find(|it| it.name == name || it.id == name) else {
        let unknown = format!("no reachable endpoint lists a member named {name:?}");
        return fail(FAILED, if cluster.is_listed { unknown } else { why_unlisted(&cluster) });
    };
    let request =
        AcceptMajorityRequest { member_id: u64::from_str_radix(&member.id, 16).unwrap_or(0) };
    // Writing the copy takes as long as the store is large, so there is no deadline.
    let client = connect(&inspector, member).await?;
    let kept: AcceptMajorityResponse = client
        .call(method::ACCEPT_MAJORITY, request, None)
        .await
        .or_else(|error| fail(FAILED, format!("{name}: {}", error.reason())))?;
    let name = escape_unprintable(&name);
    let path = escape_unprintable(&kept.kept_path);
    let report = format!(
        "{name} has kept its data in {path}, and now fetches the majority's.\n\
         `rusd status` shows when it serves again. To read a key of the old data, run there:\n  \
         rusd snapshot get {} KEY\n",
        shell_quote(&path)
    );
    stdout(report.as_bytes());
    Ok(())
}

/// One member's keys, in order.
struct Cursor {
    name: String,
    client: Client,
    page: VecDeque<KeyValue>,
    /// Where the next page begins; `None` after the last.
    next: Option<Vec<u8>>,
}

impl Cursor {
    async fn fill(&mut self, revision: i64) -> Outcome {
        let Some(key) = self.next.take_if(|_| self.page.is_empty()) else { return Ok(()) };
        let request = RangeRequest {
            key,
            range_end: vec![0],
            revision,
            limit: PAGE_KEYS,
            serializable: true,
            ..RangeRequest::default()
        };
        let read = self.client.range_unchecked(&request, Some(Instant::now() + PAGE_TIMEOUT)).await;
        let page = read.or_else(|error| {
            let advice = match error.is("etcdserver: corrupt cluster") {
                true => ". This member has found that it differs from the majority, so replace it",
                false => "",
            };
            fail(FAILED, format!("reading {}: {error}{advice}", self.name))
        })?;
        self.next =
            page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat());
        self.page = page.kvs.into();
        Ok(())
    }
}

async fn run_compare(mut call: Invocation) -> Outcome {
    if !call.args.is_empty() {
        return fail(USAGE_ERROR, "compare takes no arguments");
    }
    let inspector = Inspector::new(call.settings().await?, PROBE_TIMEOUT)?;
    let cluster = inspect_cluster(&inspector).await?;
    let mut cursors = Vec::new();
    let mut revision = i64::MAX;
    for member in &cluster.members {
        let name = escape_unprintable(&member.name);
        let Some(current) = member.revision.filter(|_| member.is_reachable()) else {
            stderr_line(format_args!("Warning: {name} does not respond, and is not compared."));
            continue;
        };
        // The voters may have compacted the revision of a standby that is behind.
        if !member.member_role().may_be_awaited() && member.behind_entries > Some(0) {
            stderr_line(format_args!(
                "Warning: the standby {name} is behind, and is not compared."
            ));
            continue;
        }
        revision = revision.min(current);
        let client = connect(&inspector, member).await?;
        cursors.push(Cursor { name, client, page: VecDeque::new(), next: Some(vec![0]) });
    }
    if cursors.len() < 2 {
        return fail(FAILED, "fewer than two members respond");
    }
    let mut differing = 0;
    loop {
        futures::future::try_join_all(cursors.iter_mut().map(|it| it.fill(revision))).await?;
        let first = cursors.iter().filter_map(|it| it.page.front()).map(|it| &it.key).min();
        let Some(key) = first.cloned() else { break };
        let versions: Vec<_> = cursors
            .iter_mut()
            .map(|it| (&it.name[..], it.page.pop_front_if(|front| front.key == key)))
            .collect();
        if versions.iter().any(|(_, version)| *version != versions[0].1) {
            differing += 1;
            if differing <= MAX_SHOWN_KEYS {
                stdout(describe(&key, &versions).as_bytes());
            }
        }
    }
    let names: Vec<&str> = cursors.iter().map(|it| &it.name[..]).collect();
    let outcome = match differing {
        0 => {
            "No key differs. If the hashes do, the difference is in older revisions, and ends with \
              a compaction."
                .into()
        }
        1 => "1 key differs.".into(),
        _ => format!("{differing} keys differ."),
    };
    stdout(format!("Compared {} at revision {revision}. {outcome}\n", names.join(", ")).as_bytes());
    if differing == 0 { Ok(()) } else { Err(Exit::Reported(FAILED)) }
}

/// A key, and a line for each of its versions with the members that have it.
fn describe(key: &[u8], versions: &[(&str, Option<KeyValue>)]) -> String {
    let shown = |bytes: &[u8]| bytes.escape_ascii().to_string();
    let values: Vec<&[u8]> =
        versions.iter().flat_map(|(_, it)| it).map(|it| &it.value[..]).collect();
    let longest = values.iter().map(|value| value.len()).max().unwrap_or(0);
    let differs = |at: &usize| values.iter().any(|value| value.get(*at) != values[0].get(*at));
    let offset = (0..longest).find(differs).unwrap_or(0);
    let mut text = format!("{}\n", shown(key));
    for (at, (_, version)) in versions.iter().enumerate() {
        if versions[..at].iter().any(|(_, earlier)| earlier == version) {
            continue;
        }
        let holders = versions.iter().filter(|(_, other)| other == version).map(|(name, _)| *name);
        let what = version.as_ref().map_or("no such key".into(), |it| {
            let excerpt = &it.value[offset..it.value.len().min(offset + EXCERPT_BYTES)];
            format!(
                "revision {}, created at {}, version {}, lease {:x}, {} bytes; from byte {offset}: \"{}\"",
                it.mod_revision, it.create_revision, it.version, it.lease, it.value.len(), shown(excerpt)
            )
        });
        text += &format!("  {}: {what}\n", holders.collect::<Vec<_>>().join(", "));
    }
    text
}

#[test]
fn members_with_the_same_version_share_a_line() {
    let version = |value: &[u8]| {
        Some(KeyValue { value: value.into(), mod_revision: 3, ..KeyValue::default() })
    };
    let versions =
        [("a", version(b"xy\x1b")), ("b", version(b"xy")), ("c", None), ("d", version(b"xy\x1b"))];
    assert_eq!(
        describe(b"k\n", &versions),
        "k\\n\n  a, d: revision 3, created at 0, version 0, lease 0, 3 bytes; from byte 2: \"\\x1b\"\n  \
         b: revision 3, created at 0, version 0, lease 0, 2 bytes; from byte 2: \"\"\n  c: no such key\n"
    );
}
