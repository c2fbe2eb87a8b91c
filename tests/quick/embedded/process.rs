//! What a member does to its process. Each test runs alone in a new one.

use super::{assert_value, cluster, directory, http_get, put, watch};
use rusd::{ErrorKind, Member};
use rusd_testkit::client::Client;
use rusd_testkit::{POLL_INTERVAL, TEST_TIMEOUT};
use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Set in the new process.
const ALONE: &str = "RUSD_TEST_ALONE";
/// Growth of the heap that is put down to caches, and to sled's deferred frees.
const HEAP_SLACK_BYTES: usize = 512 << 10;

/// Runs `test` in a new process, with variables that would break or expose a member that read them.
fn alone(test: impl Future<Output = ()>) {
    if std::env::var_os(ALONE).is_some() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        return runtime.expect("a runtime").block_on(test);
    }
    let dir = directory();
    let systemd = UnixDatagram::bind(dir.path().join("notify")).expect("a socket");
    systemd.set_nonblocking(true).expect("it is open");
    // `run` would remove the variable from the command's own environment.
    let mut command = Command::new("env");
    command
        .arg("ETCD_ELECTION_TIMEOUT=invalid")
        .arg(std::env::current_exe().expect("this program"))
        .args(["--exact", "--nocapture", std::thread::current().name().expect("the test's name")])
        .env(ALONE, "1")
        .env("NOTIFY_SOCKET", dir.path().join("notify"));
    let output = rusd_testkit::process::run(command, TEST_TIMEOUT * 10);
    println!("{}{}", output.stdout, output.stderr);
    assert!(output.code == Some(0) && output.stdout.contains("1 passed"));
    assert!(systemd.recv(&mut [0; 64]).is_err(), "the member has notified systemd");
}

fn entries(dir: &str) -> Vec<PathBuf> {
    fs::read_dir(dir).expect("procfs").flatten().map(|entry| entry.path()).collect()
}

/// Lists threads and open files. sled's bounded pool belongs to the process, and never ends.
fn resources() -> Vec<String> {
    let threads = entries("/proc/self/task")
        .into_iter()
        .filter_map(|task| fs::read_to_string(task.join("comm")).ok())
        .filter(|name| !name.starts_with("sled-io"));
    let files = entries("/proc/self/fd")
        .into_iter()
        .filter_map(|fd| Some(fs::read_link(fd).ok()?.display().to_string()));
    let mut all: Vec<String> = threads.chain(files).collect();
    all.sort();
    all
}

/// Waits, because this test's own clients close their connections in the background.
async fn assert_released(before: &[String]) {
    let started = Instant::now();
    while resources() != before && started.elapsed() < TEST_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    assert_eq!(resources(), before);
}

#[allow(unsafe_code)]
fn heap_bytes() -> usize {
    // SAFETY: the call takes nothing, and returns plain numbers.
    let heap = unsafe { libc::mallinfo2() };
    heap.uordblks + heap.hblkhd
}

/// Starts, uses and stops a member. Returns how long the start took.
async fn cycle(dir: &Path, round: usize) -> Duration {
    let started = Instant::now();
    let member = Member::builder(dir).start().await.expect("it starts");
    let took = started.elapsed();
    let mut events = watch(member.client_url(), "a").await;
    put(member.client_url(), "a", "1").await;
    events.message().await.expect("no error").expect("an event");
    assert_value(member.client_url(), "a", "1").await;
    assert!(http_get(member.client_url(), "/health").contains("true"));
    match round % 3 {
        0 => drop(member),
        1 => member.shutdown_now().await.expect("it stops"),
        _ => {
            drop(events);
            member.shutdown().await.expect("it stops");
        }
    }
    took
}

async fn starts_leak_nothing(starts: usize) {
    let before = resources();
    let mut first_starts = Vec::new();
    let mut restarts = Vec::new();
    let mut heap = Vec::new();
    for round in 0..starts / 2 {
        let dir = directory();
        first_starts.push(cycle(dir.path(), round).await);
        restarts.push(cycle(dir.path(), round).await);
        assert_released(&before).await;
        heap.push(heap_bytes());
    }
    for (what, mut times) in [("first start", first_starts), ("restart", restarts)] {
        times.sort();
        println!("{what}: fastest {:?}, median {:?}", times[0], times[times.len() / 2]);
    }
    println!("heap bytes: {heap:?}");
    // A single sample may be 8 MiB lower than the others.
    let median = |samples: &[usize]| *samples.to_vec().select_nth_unstable(samples.len() / 2).1;
    // The first third fills the caches.
    let (early, late) = heap[heap.len() / 3..].split_at(heap.len() / 3);
    assert!(median(late) <= median(early) + HEAP_SLACK_BYTES);
}

#[test]
fn slow_200_starts_leak_no_thread_file_or_memory() {
    alone(starts_leak_nothing(200));
}

#[test]
fn members_leave_the_process_as_it_was() {
    let handled_signals = || {
        let status = fs::read_to_string("/proc/self/status").expect("procfs");
        let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).expect("a mask");
        // The C library uses the higher ones for threads.
        u64::from_str_radix(mask.trim(), 16).expect("a number") & 0x7fff_ffff
    };
    alone(async {
        let before = resources();
        let signals = handled_signals();
        for round in 0..3 {
            cycle(directory().path(), round).await;
        }
        cluster::fail_over_and_restart().await;
        assert_released(&before).await;
        assert_eq!(handled_signals(), signals);
        assert!(!tracing::dispatcher::has_been_set());
    });
}

/// Makes the open descriptors of the journal and of sled's file read-only.
#[allow(unsafe_code)]
fn fail_writes(data_dir: &Path) {
    let data_dir = data_dir.canonicalize().expect("it exists");
    for link in entries("/proc/self/fd") {
        let Ok(path) = fs::read_link(&link) else { continue };
        if path.starts_with(&data_dir)
            && (path.ends_with("db") || path.extension() == Some("journal".as_ref()))
        {
            let read_only = fs::File::open(&path).expect("it opens");
            let fd =
                link.file_name().and_then(|name| name.to_str()?.parse().ok()).expect("a number");
            // SAFETY: both descriptors are open, and stay so.
            assert_eq!(unsafe { libc::dup2(read_only.as_raw_fd(), fd) }, fd);
        }
    }
}

#[test]
fn a_disk_fault_reaches_the_caller_who_can_start_again() {
    alone(async {
        let before = resources();
        let dir = directory();
        let member = Member::builder(dir.path()).start().await.expect("it starts");
        put(member.client_url(), "a", "1").await;
        fail_writes(dir.path());
        Client::new(member.client_url()).put("b", "2").await.expect_err("it is not durable");
        let error = tokio::time::timeout(TEST_TIMEOUT, member.failed()).await.expect("it stops");
        assert_eq!(error.kind(), ErrorKind::Storage, "{error}");
        assert_released(&before).await;

        let again = Member::builder(dir.path()).start().await.expect("it starts again");
        assert_value(again.client_url(), "a", "1").await;
    });
}
