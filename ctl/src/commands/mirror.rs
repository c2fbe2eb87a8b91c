//! `make-mirror`: one-way replication to another cluster, as an initial copy followed by a watch.

use crate::Invocation;
use crate::args::Arg;
use crate::client::{COMPACTED, Client, Watcher, client, client_of, method, prefix_end};
use crate::exit::{BAD_ARGS, FAILED, Outcome, fail};
use crate::log;
use crate::pb::event::EventType;
use crate::pb::request_op::Request;
use crate::pb::{
    DeleteRangeRequest, PutRequest, PutResponse, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest,
};
use crate::print::stdout;
use crate::settings::{TlsSettings, read_user};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Keys per range request.
const PAGE_KEYS: i64 = 1000;
/// How often the number of copied changes is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

struct Mirror {
    source: Client,
    destination: Client,
    prefix: Arg,
    /// Replaces the prefix at the destination.
    destination_prefix: Arg,
    max_txn_ops: usize,
    copied: Arc<AtomicU64>,
}

pub async fn mirror(mut call: Invocation) -> Outcome {
    call.expect_args(1, "make-mirror takes one destination argument")?;
    let flags = &call.flags;
    let user =
        read_user(&flags.text("dest-user"), flags.text("dest-password"), "Destination Password: ")?;
    let secure = TlsSettings {
        certificate: flags.text("dest-cert"),
        key: flags.text("dest-key"),
        ca_file: flags.text("dest-cacert"),
        is_plaintext: flags.bool("dest-insecure-transport"),
        ..TlsSettings::default()
    };
    let settings = call.settings().await?;
    let destination_settings = crate::settings::Settings {
        endpoints: vec![call.arg(0)],
        secure,
        user,
        ..settings.clone()
    };
    let destination =
        client_of(&destination_settings, &destination_settings.endpoints, log::CLIENT).await?;
    let source = client(&settings).await?;
    let (prefix, given, no_prefix) = (
        call.flags.bytes("prefix"),
        call.flags.bytes("dest-prefix"),
        call.flags.bool("no-dest-prefix"),
    );
    if no_prefix && !given.is_empty() {
        return fail(
            BAD_ARGS,
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
        );
    }
    let destination_prefix = if given.is_empty() && !no_prefix { prefix.clone() } else { given };
    let max_txn_ops = usize::try_from(call.flags.uint("max-txn-ops")).unwrap_or(usize::MAX).max(1);
    let mirror = Mirror {
        source,
        destination,
        prefix,
        destination_prefix,
        max_txn_ops,
        copied: Arc::default(),
    };
    let copied = mirror.copied.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            stdout(format!("{}\n", copied.load(Ordering::Relaxed)).as_bytes());
        }
    });
    // With `--rev`, skip the initial copy.
    let revision = match call.flags.int("rev") - 1 {
        before if before > 0 => before,
        _ => mirror.copy_all().await?,
    };
    mirror.follow(revision + 1).await
}

impl Mirror {
    fn renamed(&self, key: &[u8]) -> Arg {
        [&self.destination_prefix, key.strip_prefix(&self.prefix[..]).unwrap_or(key)].concat()
    }

    /// Copies all keys at one revision, which it returns.
    async fn copy_all(&self) -> Outcome<i64> {
        let any = if self.prefix.is_empty() { b"foo".to_vec() } else { self.prefix.clone() };
        let now =
            self.source.range(RangeRequest { key: any, ..RangeRequest::default() }, None).await?;
        let revision = now.header.map_or(0, |header| header.revision);
        let range_end = prefix_end(&self.prefix);
        let mut key = if self.prefix.is_empty() { vec![0] } else { self.prefix.clone() };
        loop {
            let request = RangeRequest {
                key,
                range_end: range_end.clone(),
                limit: PAGE_KEYS,
                revision,
                ..RangeRequest::default()
            };
            let page = self.source.range(request, None).await?;
            for kv in &page.kvs {
                let put = PutRequest {
                    key: self.renamed(&kv.key),
                    value: kv.value.clone(),
                    ..PutRequest::default()
                };
                let _: PutResponse = self.destination.call(method::PUT, put, None).await?;
                self.copied.fetch_add(1, Ordering::Relaxed);
            }
            match page.kvs.last() {
                Some(last) if page.more => key = [&last.key[..], &[0]].concat(),
                _ => return Ok(revision),
            }
        }
    }

    /// Replicates changes, one transaction per revision unless that exceeds `--max-txn-ops`.
    async fn follow(&self, start_revision: i64) -> Outcome {
        let (key, range_end) = if self.prefix.is_empty() {
            (vec![0], vec![0])
        } else {
            (self.prefix.clone(), prefix_end(&self.prefix))
        };
        let request =
            WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        let mut watching = Watcher::new(&self.source, false).watch(request).await;
        while let Some(update) = watching.next().await {
            if update.compact_revision != 0 {
                return fail(FAILED, COMPACTED);
            }
            if update.canceled {
                return fail(FAILED, update.reason());
            }
            let (mut last, mut ops) = (0, Vec::new());
            for event in update.events() {
                let kv = event.kv.clone().unwrap_or_default();
                if (last != 0 && kv.mod_revision > last) || ops.len() == self.max_txn_ops {
                    self.apply(std::mem::take(&mut ops)).await?;
                }
                last = kv.mod_revision;
                let key = self.renamed(&kv.key);
                ops.push(if event.r#type() == EventType::Delete {
                    Request::RequestDeleteRange(DeleteRangeRequest {
                        key,
                        ..DeleteRangeRequest::default()
                    })
                } else {
                    Request::RequestPut(PutRequest {
                        key,
                        value: kv.value,
                        ..PutRequest::default()
                    })
                });
                self.copied.fetch_add(1, Ordering::Relaxed);
            }
            self.apply(ops).await?;
        }
        fail(FAILED, "the watch on the source was closed")
    }

    async fn apply(&self, ops: Vec<Request>) -> Outcome {
        if !ops.is_empty() {
            let success =
                ops.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
            self.destination.txn(TxnRequest { success, ..TxnRequest::default() }, None).await?;
        }
        Ok(())
    }
}
