//! `make-mirror`: one-way replication to another cluster.
//!
//! A [`Source`] yields batches of events: first the existing keys, page by page, then their
//! changes. A [`Destination`] writes each batch.

use crate::Invocation;
use crate::args::{Arg, Flags};
use crate::client::{Client, WatchStream, Watcher, client, method, prefix_end};
use crate::exit::{BAD_ARGS, FAILED, Outcome, fail};
use crate::pb::event::EventType;
use crate::pb::request_op::Request;
use crate::pb::{
    DeleteRangeRequest, Event, KeyValue, PutRequest, PutResponse, RangeRequest, RequestOp,
    TxnRequest, WatchCreateRequest,
};
use crate::print::stdout;
use crate::settings::{Settings, TlsSettings, read_user};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Keys per range request.
const PAGE_KEYS: i64 = 1000;
/// How often the number of copied changes is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

pub async fn mirror(mut call: Invocation) -> Outcome {
    call.expect_args(1, "make-mirror takes one destination argument")?;
    let settings = call.settings().await?;
    let destination = Destination::connect(&call.args[0], &call.flags, &settings).await?;
    let mut source = Source::new(client(&settings).await?, &call.flags);
    let replicate = async {
        loop {
            destination.write(source.next().await?).await?;
        }
    };
    tokio::pin!(replicate);
    loop {
        match tokio::time::timeout(REPORT_INTERVAL, &mut replicate).await {
            Ok(outcome) => return outcome,
            Err(_) => {
                stdout(format!("{}\n", destination.written.load(Ordering::Relaxed)).as_bytes())
            }
        }
    }
}

enum Batch {
    Existing(Vec<KeyValue>),
    /// Whole revisions, in order.
    Changes(Vec<Event>),
}

struct Source {
    client: Client,
    /// The request for the existing keys that are left.
    next_page: Option<RangeRequest>,
    /// The watch that follows the last page.
    changes: WatchCreateRequest,
    stream: Option<WatchStream>,
}

impl Source {
    fn new(client: Client, flags: &Flags) -> Self {
        let prefix = flags.bytes("prefix");
        let changes = WatchCreateRequest {
            range_end: prefix_end(&prefix),
            key: if prefix.is_empty() { vec![0] } else { prefix },
            start_revision: flags.int("rev"),
            ..WatchCreateRequest::default()
        };
        // The first change has revision 2, so a lower `--rev` resumes nothing.
        let next_page = (changes.start_revision < 2).then(|| RangeRequest {
            key: changes.key.clone(),
            range_end: changes.range_end.clone(),
            limit: PAGE_KEYS,
            ..RangeRequest::default()
        });
        Self { client, next_page, changes, stream: None }
    }

    async fn next(&mut self) -> Outcome<Batch> {
        match self.next_page.take() {
            Some(request) => self.read_page(request).await.map(Batch::Existing),
            None => self.wait_for_changes().await.map(Batch::Changes),
        }
    }

    /// The first page fixes the revision of the others, and that after which the watch starts.
    async fn read_page(&mut self, mut request: RangeRequest) -> Outcome<Vec<KeyValue>> {
        let page = self.client.range(request.clone(), None).await?;
        if request.revision == 0 {
            request.revision = page.header.map_or(0, |header| header.revision);
            self.changes.start_revision = request.revision.saturating_add(1);
        }
        let last = page.kvs.last().filter(|_| page.more);
        self.next_page =
            last.map(|last| RangeRequest { key: [&last.key[..], &[0]].concat(), ..request });
        Ok(page.kvs)
    }

    async fn wait_for_changes(&mut self) -> Outcome<Vec<Event>> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                none.insert(Watcher::new(&self.client, false).watch(self.changes.clone()).await)
            }
        };
        match stream.next().await {
            Some(update) if update.canceled || update.compact_revision != 0 => {
                fail(FAILED, update.reason())
            }
            Some(update) => Ok(update.events.unwrap_or_default()),
            None => fail(FAILED, "the watch on the source was closed"),
        }
    }
}

struct Destination {
    client: Client,
    old_prefix: Arg,
    new_prefix: Arg,
    max_txn_ops: usize,
    /// The number of puts and deletes so far.
    written: AtomicUsize,
}

impl Destination {
    /// Timeouts and size limits are those of the source; TLS settings and credentials never are.
    async fn connect(endpoint: &[u8], flags: &Flags, source: &Settings) -> Outcome<Self> {
        let new_prefix = match (&flags.bytes("dest-prefix")[..], flags.bool("no-dest-prefix")) {
            ([], false) => flags.bytes("prefix"),
            ([_, ..], true) => {
                let conflict = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same \
                     time, choose one";
                return fail(BAD_ARGS, conflict);
            }
            (given, _) => given.to_vec(),
        };
        let settings = Settings {
            endpoints: vec![crate::args::text(endpoint)],
            secure: TlsSettings {
                certificate: flags.text("dest-cert"),
                key: flags.text("dest-key"),
                ca_file: flags.text("dest-cacert"),
                is_plaintext: flags.bool("dest-insecure-transport"),
                ..TlsSettings::default()
            },
            user: read_user(
                &flags.text("dest-user"),
                flags.text("dest-password"),
                "Destination Password: ",
            )?,
            ..source.clone()
        };
        Ok(Self {
            client: client(&settings).await?,
            old_prefix: flags.bytes("prefix"),
            new_prefix,
            max_txn_ops: usize::try_from(flags.uint("max-txn-ops")).unwrap_or(usize::MAX).max(1),
            written: AtomicUsize::new(0),
        })
    }

    /// Existing keys are put one by one, since two may exceed the size limit of a request. Each
    /// revision stays one transaction, unless it exceeds `--max-txn-ops`.
    async fn write(&self, batch: Batch) -> Outcome {
        match batch {
            Batch::Existing(kvs) => {
                for kv in &kvs {
                    let _: PutResponse = self.client.call(method::PUT, self.put(kv), None).await?;
                    self.written.fetch_add(1, Ordering::Relaxed);
                }
            }
            Batch::Changes(events) => {
                for revision in events.chunk_by(is_same_revision) {
                    for part in revision.chunks(self.max_txn_ops) {
                        self.client.txn(self.txn(part), None).await?;
                        self.written.fetch_add(part.len(), Ordering::Relaxed);
                    }
                }
            }
        }
        Ok(())
    }

    fn txn(&self, events: &[Event]) -> TxnRequest {
        let operations = events.iter().filter_map(|event| {
            let kv = event.kv.as_ref()?;
            let request = match event.r#type() {
                EventType::Put => Request::RequestPut(self.put(kv)),
                EventType::Delete => Request::RequestDeleteRange(DeleteRangeRequest {
                    key: self.key(kv),
                    ..DeleteRangeRequest::default()
                }),
            };
            Some(RequestOp { request: Some(request) })
        });
        TxnRequest { success: operations.collect(), ..TxnRequest::default() }
    }

    fn put(&self, kv: &KeyValue) -> PutRequest {
        PutRequest { key: self.key(kv), value: kv.value.clone(), ..PutRequest::default() }
    }

    fn key(&self, kv: &KeyValue) -> Arg {
        [&self.new_prefix, kv.key.strip_prefix(&self.old_prefix[..]).unwrap_or(&kv.key)].concat()
    }
}

fn is_same_revision(one: &Event, other: &Event) -> bool {
    let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
    revision(one) == revision(other)
}
