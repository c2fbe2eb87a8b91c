//! Denial-of-service floods. Other clients must be served meanwhile, and no resources may leak.

use crate::robustness::victim::Victim;
use crate::robustness::wire::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, PING, RST_STREAM, SETTINGS, Wire,
    block, call, frame,
};
use rusd_testkit::TEST_TIMEOUT;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const RANGE: &str = "/etcdserverpb.KV/Range";

/// Sends all pieces on one connection, until the server closes it. Responses aren't read.
async fn flood(port: u16, pieces: impl Iterator<Item = Vec<u8>>) -> Wire {
    let mut wire = Wire::http2(port).await;
    for piece in pieces {
        if !wire.send(&piece).await {
            break;
        }
    }
    wire
}

/// Does `work` while another client puts and reads without a pause. All of that client's
/// calls must succeed.
pub async fn beside_others(victim: &mut Victim, what: &str, work: impl Future<Output = ()>) {
    let client = rusd_testkit::client::Client::long_timeout(&victim.url());
    let done = Arc::new(AtomicBool::new(false));
    let other = tokio::spawn({
        let done = done.clone();
        async move {
            let mut rounds = 0u32;
            while !done.load(Ordering::SeqCst) {
                client.put("other", rounds.to_string()).await.expect("a put of another client");
                assert_eq!(
                    client.get("other").await.expect("a read of another client"),
                    Some(rounds.to_string().into_bytes())
                );
                rounds += 1;
            }
            rounds
        }
    });
    work.await;
    done.store(true, Ordering::SeqCst);
    let rounds = other.await.unwrap_or_else(|error| panic!("{what}: {error}"));
    println!("{what}: {rounds} puts and reads of another client meanwhile");
    victim.check(what).await;
}

/// Ten thousand streams are opened and reset at once. The server may close the connection, but it
/// must not process all of these calls.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rapid_resets_do_not_exhaust_the_server() {
    let mut victim = Victim::new(&[]).await;
    for port in victim.both_ports() {
        let pairs = (0..10_000u32).map(|number| {
            let id = 2 * number + 1;
            [
                frame(HEADERS, END_HEADERS, id, &call(RANGE)),
                frame(RST_STREAM, 0, id, &8u32.to_be_bytes()),
            ]
            .concat()
        });
        beside_others(&mut victim, "rapid resets", async { drop(flood(port, pairs).await) }).await;
    }
}

/// Small frames that each need a reply, which is never read, and empty frames.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn floods_of_small_frames_are_endured() {
    let mut victim = Victim::new(&[]).await;
    let many = |piece: Vec<u8>| std::iter::repeat_n(piece.repeat(100), 1000);
    for port in victim.both_ports() {
        for (what, piece) in [
            ("pings", frame(PING, 0, 0, &[0; 8])),
            ("settings", frame(SETTINGS, 0, 0, &[])),
            ("pongs", frame(PING, ACK, 0, &[0; 8])),
        ] {
            beside_others(&mut victim, what, async { drop(flood(port, many(piece)).await) }).await;
        }
        let opened = std::iter::once(frame(HEADERS, END_HEADERS, 1, &call(RANGE)));
        let empty = opened.chain(many(frame(DATA, 0, 1, &[])));
        beside_others(&mut victim, "frames of nothing", async { drop(flood(port, empty).await) })
            .await;
    }
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Answered,
    /// Status 431.
    TooLarge,
    Disconnected,
}

/// Sends one call that has these encoded fields too, and reads what becomes of it.
async fn call_with_fields(port: u16, fields: &[u8]) -> Outcome {
    /// "431" in HPACK's Huffman code, after its length.
    const STATUS_431: [u8; 4] = [0x83, 0x69, 0x90, 0xff];
    let frames = std::iter::once(frame(HEADERS, END_STREAM, 1, &call(RANGE)))
        .chain(fields.chunks(16_000).map(|part| frame(CONTINUATION, 0, 1, part)))
        .chain([frame(CONTINUATION, END_HEADERS, 1, &[])]);
    let mut wire = flood(port, frames).await;
    let outcome = async {
        loop {
            match wire.next(2 * TEST_TIMEOUT).await {
                Some((HEADERS, _, 1, block)) if block.ends_with(&STATUS_431) => {
                    return Outcome::TooLarge;
                }
                Some((HEADERS, _, 1, _)) => return Outcome::Answered,
                Some(_) => {}
                None => return Outcome::Disconnected,
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, outcome).await.expect("a response, or a closed connection")
}

/// Headers just above the limit of 1 MiB fail their call. Far larger ones end the connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn giant_header_lists_are_refused() {
    use Outcome::{Answered, Disconnected, TooLarge};
    let mut victim = Victim::new(&[]).await;
    let field = |bytes| block(&[("x", &vec![b'x'; bytes])]);
    // 0x40 adds an entry to the header table, and 0xbe refers to the newest entry. So each byte
    // sent stands for 4,000 bytes.
    let references = |count| {
        [vec![0x40, 1, b'z', 127, 0xa1, 0x1e], vec![b'z'; 4000], vec![0xbe; count]].concat()
    };
    // The outcomes on the client port and on the peer port, which expects fewer, larger frames.
    for (what, fields, outcomes) in [
        ("a field of 100 KiB", field(100 << 10), [Answered, Answered]),
        ("a field of 1 MiB", field(1 << 20), [TooLarge, Disconnected]),
        ("20,000 fields", field(4000).repeat(20_000), [Disconnected, Disconnected]),
        ("25 references to a table entry", references(25), [Answered, Answered]),
        ("300 references", references(300), [TooLarge, TooLarge]),
        ("10,000 references", references(10_000), [Disconnected, Disconnected]),
    ] {
        for (port, expected) in victim.both_ports().into_iter().zip(outcomes) {
            beside_others(&mut victim, what, async {
                assert_eq!(call_with_fields(port, &fields).await, expected, "{what}");
            })
            .await;
        }
    }
}

/// Five thousand calls on one connection whose messages never arrive completely. Each message
/// announces the largest allowed size.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_never_come_whole_cost_little() {
    let mut victim = Victim::new(&[]).await;
    let port = victim.client_port();
    let declared = [&[0][..], &(2u32 << 20).to_be_bytes(), b"begun"].concat();
    let calls = (0..5000u32).map(|number| {
        let id = 2 * number + 1;
        [
            frame(HEADERS, END_HEADERS, id, &call("/etcdserverpb.KV/Put")),
            frame(DATA, 0, id, &declared),
        ]
        .concat()
    });
    let mut held = None;
    beside_others(&mut victim, "calls that never come whole", async {
        held = Some(flood(port, calls).await)
    })
    .await;
    drop(held);
    victim.wait_files_closed().await;
    victim.check("the end of such calls").await;
}

/// Clients connect and leave at once, and nothing may remain of their connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_that_come_and_go_leave_nothing() {
    let mut victim = Victim::new(&[]).await;
    for port in victim.both_ports() {
        beside_others(&mut victim, "connections that come and go", async {
            for _ in 0..1000 {
                let wire = Wire::http2(port).await;
                // This closes the connection without TIME_WAIT, because other programs on this
                // machine need the ports.
                let _ = socket2::SockRef::from(&wire.0).set_linger(Some(Duration::ZERO));
            }
        })
        .await;
        victim.wait_files_closed().await;
    }
}
