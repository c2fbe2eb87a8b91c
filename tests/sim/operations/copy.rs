//! `rusd copy` between the cluster and a second one, in either direction. Both fail and are
//! compacted, and the second one is also restored and rolled back.
//!
//! - The copier makes the sides equal. It stops only if one of them has lost its history.
//! - Afterwards the source's revisions are compacted on the target, and all keys have higher ones.
//! - The target's other keys keep their history, and it never reaches its quota.
//! - After a cut-over the target has every acknowledged write, and the tenant can make no other.

use super::second_cluster;
use crate::cluster::{Cluster, client_url, host, name};
use crate::episodes::{Demand, beside};
use crate::operator::{self, TOOL_HOSTS};
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, request, revision_at, until_ok, until_ok_at};
use crate::{checks, security};
use rusd::pb::etcdserverpb as pb;
use rusd::pb::mvccpb::KeyValue;
use rusd_sim::protocol::{Command, Link, MILLISECOND};
use rusd_testkit::client::Client;
use std::cell::Cell;
use tokio::time::sleep;
use tonic::Status;

/// The recorded clients do not watch these keys, because the copier compacts them.
const RANGE: (&str, &str) = ("~blue/", "~blue0");
const TENANT: (&str, &str) = ("blue", "secret");
const OTHER_KEY: &str = "other/tenant";
/// A mirror has room for its keys, but not for their history.
const VALUE_BYTES: usize = 10_000;
const QUOTA_FLAG: &str = "--quota-backend-bytes=400000";
const REFUSED: Option<i32> = Some(3);

struct Copy<'a> {
    cluster: &'a Cluster,
    source: Vec<usize>,
    target: Vec<usize>,
    /// The highest revision that a client has seen at the source.
    seen: Cell<i64>,
    /// Whether a side has lost history since the copy began.
    is_rewound: Cell<bool>,
}

pub async fn run(cluster: &Cluster) {
    // After a restore without a bump, an earlier era may have seen higher revisions.
    let revision = revision_at(cluster.pick(&cluster.voters())).await;
    let end_gap = cluster.history.allow_gap(revision..=i64::MAX);
    copy(cluster).await;
    // The next copy begins with an empty target.
    let (key, range_end) = (RANGE.0.into(), RANGE.1.into());
    let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
    until_ok(cluster, async |mut client| client.kv.delete_range(delete.clone()).await).await;
    end_gap(until_ok(cluster, async |client| client.put("other/alive", "yes").await).await);
}

async fn copy(cluster: &Cluster) {
    // A member in an older storage format keeps its way back to an older release, so it can neither
    // raise its revision nor compact a range.
    let is_inbound = cluster.chance(0.8) && cluster.formats.get() == [3];
    let (main, second) = (cluster.voters(), vec![second_cluster::SEAT]);
    let (source, target) = if is_inbound { (second, main) } else { (main, second) };
    let copy = Copy { cluster, source, target, seen: Cell::new(0), is_rewound: Cell::new(false) };
    let second = second_cluster::Member::start(cluster, (!is_inbound).then_some(QUOTA_FLAG));
    let has_tenant = is_inbound && security::has_tls();
    if has_tenant {
        security::enable_users_at(|| second_cluster::SEAT, TENANT, RANGE).await;
    }
    until_ok_at(copy.source[0], async |client| client.put("~blue/first", "").await).await;
    copy.write(4).await;
    set_link(cluster, is_inbound && cluster.chance(0.2)).await;
    let mut saved = second.save().await;
    for _ in 0..cluster.pick(&[1, 1, 2]) {
        let disturbance = async {
            cluster.pause(4).await;
            match cluster.between(0..3) {
                0 => second.lose_power(),
                _ => compact(cluster, cluster.pick(&[copy.source[0], copy.target[0]])).await,
            }
        };
        let work = async { tokio::join!(copy.write(15), disturbance).0 };
        copy.follow(false, beside(cluster, Demand::Progress, work)).await;
        checks::recovery(cluster).await;
        if cluster.chance(0.3) {
            copy.is_rewound.set(true);
            second.rewind(&saved).await;
        } else if cluster.chance(0.5) {
            saved = second.save().await;
        }
        copy.write(cluster.pick(&[0, 5, 20])).await;
        if cluster.chance(0.5) {
            compact(cluster, copy.source[0]).await;
        }
    }
    let other = if is_inbound { Some(copy.write_other_key().await) } else { None };
    if copy.end(has_tenant).await {
        copy.check_revisions(other).await;
        println!("a copy has ended");
    }
    second.stop();
}

/// A narrow link puts the second cluster behind 500 kbit/s, with a value that takes longer than a
/// timeout there.
async fn set_link(cluster: &Cluster, is_narrow: bool) {
    let narrow = Link { latency: 150 * MILLISECOND, bytes_per_sec: 62_500, ..Link::default() };
    let (link, far) =
        (if is_narrow { narrow } else { Link::default() }, host(second_cluster::SEAT));
    for near in TOOL_HOSTS {
        cluster.execute(Command::Link(near, far, link));
        cluster.execute(Command::Link(far, near, link));
    }
    if !is_narrow {
        return;
    }
    println!("the copier's link is narrow");
    let put = async |client: Client| client.put("~blue/0-large", vec![7; 800_000]).await;
    until_ok_at(second_cluster::SEAT, put).await;
}

impl Copy<'_> {
    async fn command(&self, flags: &[&str]) -> Option<i32> {
        let mut arguments = vec!["copy".to_owned(), format!("--prefix={}", RANGE.0)];
        let sides = [("from", &self.source), ("to", &self.target)];
        for (side, seats) in &sides[usize::from(flags.contains(&"--promote"))..] {
            let urls = Vec::from_iter(seats.iter().map(|seat| client_url(*seat)));
            arguments.push(format!("--{side}={}", urls.join(",")));
            let own = |flag: String| flag.replacen("--", &format!("--{side}-"), 1);
            arguments.extend(security::command_flags().into_iter().map(own));
        }
        arguments.extend(flags.iter().map(ToString::to_string));
        println!("copy {flags:?}");
        let operator::Outcome { code, output } = match flags.contains(&"--follow") {
            true => operator::run_for_ever(self.cluster, None, arguments).await,
            false => operator::run_quietly(self.cluster, None, arguments).await,
        };
        println!("copy has exited with {code:?}:\n{output}");
        code
    }

    /// Runs a follower beside `work`, and then kills it. Returns false if it has refused to go on.
    async fn follow(&self, replaces: bool, work: impl Future<Output = ()>) -> bool {
        let flags = &["--follow", "--replace", "--yes"][..if replaces { 3 } else { 1 }];
        let code = tokio::select! {
            code = self.command(flags) => code,
            () = work => return true,
        };
        crate::faults::heal(self.cluster);
        self.cluster.pairs.expose(self.cluster, false);
        if code == REFUSED && self.is_rewound.get() && !replaces {
            println!("the copier has noticed a lost history");
        } else {
            self.cluster.violation(format!("the copier has given up without cause, with {code:?}"));
        }
        false
    }

    /// Changes the source's keys. Some get a lease, and some are deleted.
    async fn write(&self, count: usize) {
        let cluster = self.cluster;
        for _ in 0..count {
            let key = bytes::Bytes::from(format!("~blue/{}", cluster.between(0..12)));
            let value = format!("{:>VALUE_BYTES$}", cluster.between(0..u64::MAX)).into();
            let change = async |mut client: Client| {
                let lease = match cluster.between(0..10) {
                    0 => {
                        let delete = pb::DeleteRangeRequest { key, ..Default::default() };
                        return Ok(client.kv.delete_range(delete).await?.into_inner().header);
                    }
                    1 => {
                        client
                            .lease
                            .lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 100_000 })
                            .await?
                            .get_ref()
                            .id
                    }
                    _ => 0,
                };
                let put = pb::PutRequest { key, value, lease, ..Default::default() };
                Ok(client.kv.put(put).await?.into_inner().header)
            };
            if let Ok(Some(header)) =
                request(cluster.pick(&self.source), REQUEST_TIMEOUT, change).await
            {
                self.seen.set(self.seen.get().max(header.revision));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn write_other_key(&self) -> i64 {
        until_ok_at(self.target[0], async |client| client.put(OTHER_KEY, "").await).await
    }

    async fn are_equal(&self) -> bool {
        let brief = |kv: KeyValue| (kv.key, kv.value, kv.lease != 0);
        let (wanted, found) = tokio::join!(keys(self.source[0]), keys(self.target[0]));
        wanted.into_iter().map(brief).eq(found.into_iter().map(brief))
    }

    /// Waits until the running copier has brought a new write, and all before it.
    async fn until_equal(&self) {
        let value = self.cluster.between(0..u64::MAX).to_string();
        until_ok_at(self.source[0], async |client| client.put("~blue/last", value.clone()).await)
            .await;
        while !self.are_equal().await {
            sleep(RETRY_DELAY * 5).await;
        }
    }

    /// Promotes the target or cuts over to it. Returns whether that has succeeded.
    async fn end(&self, has_tenant: bool) -> bool {
        let cluster = self.cluster;
        let is_current = self.follow(false, self.until_equal()).await
            || (cluster.chance(0.6) && self.follow(true, self.until_equal()).await);
        let code = if !is_current || cluster.chance(0.4) {
            self.command(&["--promote", "--yes"]).await
        } else if has_tenant {
            let tenant = async {
                for number in 0..u32::MAX {
                    let _ = write_as_tenant(self.source[0], number).await;
                    sleep(RETRY_DELAY * 3).await;
                }
            };
            let code = tokio::select! {
                code = self.command(&["--cut-over", "--freeze-role=blue", "--max-pause=1m"]) => code,
                () = tenant => None,
            };
            if code == Some(0) && write_as_tenant(self.source[0], 0).await.is_ok() {
                cluster.violation("the tenant can write to the source after the cut-over");
            }
            code
        } else {
            self.command(&["--cut-over", "--yes"]).await
        };
        if code != Some(0) {
            cluster.violation(format!("the copy could not be ended: {code:?}"));
        } else if is_current && !self.are_equal().await {
            cluster.violation("the copy has ended, but the sides differ");
        }
        !cluster.has_violations()
    }

    /// `other` is a revision of another tenant of the target.
    async fn check_revisions(&self, other: Option<i64>) {
        let (cluster, seen) = (self.cluster, self.seen.get());
        for seat in self.target.iter().copied() {
            let mut faults = Vec::new();
            if keys(seat).await.iter().any(|kv| kv.mod_revision <= seen) {
                faults.push("has a key at a revision that the source has passed");
            }
            if !is_compacted(seat, RANGE.0, seen).await || !is_watch_compacted(seat, seen + 1).await
            {
                faults.push("serves a revision of the source");
            }
            if let Some(revision) = other
                && is_compacted(seat, OTHER_KEY, revision).await
                && !cluster.history.may_have_compacted(revision)
            {
                faults.push("has lost another tenant's history");
            }
            let status = until_ok_at(seat, async |client| client.status().await).await;
            if status.errors.iter().any(|error| error.contains("NOSPACE")) {
                faults.push("is full");
            }
            faults.iter().for_each(|fault| {
                cluster.violation(format!("after a copy, {} {fault}", name(seat)))
            });
        }
    }
}

async fn keys(seat: usize) -> Vec<KeyValue> {
    let range =
        pb::RangeRequest { key: RANGE.0.into(), range_end: RANGE.1.into(), ..Default::default() };
    until_ok_at(seat, async |mut client| client.kv.range(range.clone()).await)
        .await
        .into_inner()
        .kvs
}

async fn compact(cluster: &Cluster, seat: usize) {
    if seat != second_cluster::SEAT {
        return cluster.history.compact(seat).await;
    }
    let compacted = request(seat, REQUEST_TIMEOUT, async |mut client| {
        let revision = client.status().await?.header.unwrap_or_default().revision;
        client.kv.compact(pb::CompactionRequest { revision, physical: false }).await.map(drop)
    });
    println!("compaction at {}: {:?}", name(seat), compacted.await);
}

async fn is_compacted(seat: usize, key: &'static str, revision: i64) -> bool {
    until_ok_at(seat, async |mut client| {
        match client
            .kv
            .range(pb::RangeRequest { key: key.into(), revision, ..Default::default() })
            .await
        {
            Err(status) if status.code() == tonic::Code::OutOfRange => {
                Ok(status.message().contains("compacted"))
            }
            read => read.map(|_| false),
        }
    })
    .await
}

async fn is_watch_compacted(seat: usize, start_revision: i64) -> bool {
    use futures::{StreamExt, stream};
    until_ok_at(seat, async |mut client| {
        let (key, range_end) = (RANGE.0.into(), RANGE.1.into());
        let create =
            pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let requests = stream::iter([pb::WatchRequest { request_union }]).chain(stream::pending());
        let mut responses = client.watch.watch(requests).await?.into_inner();
        responses.message().await?;
        let second =
            responses.message().await?.ok_or_else(|| Status::unavailable("it has ended"))?;
        Ok(second.compact_revision > start_revision)
    })
    .await
}

async fn write_as_tenant(seat: usize, number: u32) -> Result<(), String> {
    request(seat, REQUEST_TIMEOUT, async |mut client| {
        let login = pb::AuthenticateRequest { name: TENANT.0.into(), password: TENANT.1.into() };
        let token = client.auth.authenticate(login).await?.into_inner().token;
        let key = format!("~blue/late/{number}").into();
        let mut put = tonic::Request::new(pb::PutRequest { key, ..Default::default() });
        put.metadata_mut().insert("token", token.parse().expect("a token is text"));
        client.kv.put(put).await.map(drop)
    })
    .await
}
