//! What a new user meets first: a start on a terminal, `rusd dev`, the help, and typing errors.

use rusd_testkit::process::{self, Process, RunOutput};
use rusd_testkit::{TEST_TIMEOUT, eventually, ports, rusd};
use rustix::termios::ttyname;
use std::fs::File;
use std::future::ready;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::FromRawFd;
use std::path::Path;
use std::process::Command;
use std::ptr::null_mut;
use tempfile::TempDir;

const READY: &str = "ready to serve client requests";
/// The end of the summary.
const HINT: &str = "put hello world";

fn run(arguments: &str) -> RunOutput {
    let mut command = Command::new(rusd());
    command.args(arguments.split(' '));
    process::run(command, TEST_TIMEOUT)
}

/// The value after a label of the summary.
fn field<'a>(summary: &'a str, label: &str) -> &'a str {
    let value = summary.lines().find_map(|line| line.trim().strip_prefix(label));
    value.unwrap_or_else(|| panic!("no {label} in {summary}")).trim()
}

/// Runs the suggested command, and opens the web UI.
fn follow(summary: &str) {
    let put = run(field(summary, "Try").trim_start_matches("rusd "));
    assert_eq!(put.stdout, "OK\n", "{put:?}");
    let url = url::Url::parse(field(summary, "Web UI")).expect("a URL");
    let mut stream = TcpStream::connect(url.authority()).expect("a listener");
    let request = format!("GET {} HTTP/1.0\r\nHost: {}\r\n\r\n", url.path(), url.authority());
    stream.write_all(request.as_bytes()).expect("an open connection");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("a response");
    assert!(status.ends_with(b" 200"), "{}", status.escape_ascii());
}

/// A member whose stderr is a pseudo terminal.
struct Terminal {
    _process: Process,
    _dir: TempDir,
    _device: File,
    screen: File,
    shown: Vec<u8>,
}

impl Terminal {
    /// `{peer}` in a flag stands for the member's peer URL.
    fn start(columns: u16, flags: &str) -> Self {
        let mut size = libc::winsize { ws_row: 24, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        let mut fds = [0; 2];
        // SAFETY: the pointers are valid or null, and nothing else owns the new descriptors.
        #[allow(unsafe_code)]
        let [screen, device] = unsafe {
            let [screen, device] = &mut fds;
            assert_eq!(libc::openpty(screen, device, null_mut(), null_mut(), &raw mut size), 0);
            fds.map(|fd| File::from_raw_fd(fd))
        };
        rustix::io::ioctl_fionbio(&screen, true).expect("a terminal");
        let name = ttyname(&device, Vec::new()).expect("a terminal");
        let dir = tempfile::tempdir().expect("a directory");
        let [client, peer] = [(); 2].map(|()| format!("http://127.0.0.1:{}", ports::free()));
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec "$@" 2>"$0""#, name.to_str().expect("UTF-8")]).arg(rusd());
        command.current_dir(&dir).arg("--name=a").args(flags.replace("{peer}", &peer).split(' '));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        let process = Process::spawn(command, &dir.path().join("stdout"));
        Self { _process: process, _dir: dir, _device: device, screen, shown: Vec::new() }
    }

    /// Returns the output once a complete line has this text.
    async fn wait_for(&mut self, text: &str) -> String {
        eventually(text, || {
            // This ends with `WouldBlock`, and keeps what it has read.
            let _ = self.screen.read_to_end(&mut self.shown);
            let shown = String::from_utf8_lossy(&self.shown).into_owned();
            ready((shown.contains(text) && shown.ends_with('\n')).then_some(shown))
        })
        .await
    }
}

#[tokio::test]
async fn a_terminal_shows_warnings_and_a_summary() {
    // A start that is slow, as on a busy host, shows its log too.
    eventually("a start without its log", || async {
        let flags = "--max-request-bytes=20000000 --quota-backend-bytes=40000000000";
        let mut terminal = Terminal::start(80, flags);
        let shown = terminal.wait_for(HINT).await;
        assert!(shown.contains("WARN  [a] exceeded recommended request limit"), "{shown}");
        assert!(shown.contains("WARN  [a] the quota exceeds the largest tested store"), "{shown}");
        assert!(Path::new(field(&shown, "Data")).is_dir(), "{shown}");
        follow(&shown);
        (!shown.contains("starting rusd")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_start_that_waits_for_peers_shows_its_log() {
    let flag = format!("--initial-cluster=a={{peer}},b=http://127.0.0.1:{}", ports::free());
    let shown = Terminal::start(80, &flag).wait_for("starting rusd").await;
    assert!(!shown.contains(HINT), "{shown}");
}

/// Programs that parse the log from a pseudo terminal give it no width.
#[tokio::test]
async fn log_flags_and_programs_get_the_whole_log() {
    for (columns, flag, is_json) in
        [(80, "--log-format=json", true), (0, "--pre-vote", true), (80, "--log-level=info", false)]
    {
        let shown = Terminal::start(columns, flag).wait_for(READY).await;
        for line in shown.lines() {
            assert_eq!(serde_json::from_str::<serde_json::Value>(line).is_ok(), is_json, "{line}");
        }
        assert!(!shown.contains(HINT), "{shown}");
    }
}

/// Starts `rusd dev`, and returns it with its summary.
async fn dev(dir: &TempDir, arguments: &str) -> (Process, String) {
    let mut command = Command::new(rusd());
    command.args(["dev", "--port=0"]).args(arguments.split(' ')).current_dir(dir);
    command.env("TMPDIR", dir.path()).env("ETCD_HEARTBEAT_INTERVAL", "not read");
    let mut process = Process::spawn(command, &dir.path().join("log"));
    let summary = eventually("the summary", || {
        assert_eq!(process.exit_status(), None);
        ready(Some(process.log()).filter(|log| log.contains(HINT)))
    })
    .await;
    (process, summary)
}

async fn interrupt(mut process: Process) {
    process.signal(libc::SIGINT);
    assert_eq!(process.wait().await.code(), Some(0));
}

#[tokio::test]
async fn dev_runs_a_cluster_until_ctrl_c_and_deletes_its_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let (process, summary) = dev(&dir, "--members=3 -- --max-request-bytes 1000").await;
    follow(&summary);
    let urls = Vec::from_iter(field(&summary, "Clients").split(','));
    assert_eq!(urls.len(), 3, "{summary}");
    for url in urls {
        assert_eq!(run(&format!("ctl --endpoints={url} get hello")).stdout, "hello\nworld\n");
        let large = run(&format!("ctl --endpoints={url} put a {}", "b".repeat(2000)));
        assert!(large.stderr.contains("request is too large"), "{large:?}");
    }
    let data = Path::new(field(&summary, "Data").trim_end_matches(" (deleted at exit)"));
    assert!(data.is_dir(), "{summary}");
    interrupt(process).await;
    assert!(!data.exists(), "{summary}");
}

#[tokio::test]
async fn dev_deletes_its_data_when_its_terminal_closes() {
    let dir = tempfile::tempdir().expect("a directory");
    // A handler here gives the child the default action, also if the tests run under `nohup`.
    let _handler = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());
    let (mut process, summary) = dev(&dir, "--members=1").await;
    process.signal(libc::SIGHUP);
    assert_eq!(process.wait().await.code(), Some(0));
    assert!(!Path::new(field(&summary, "Data").trim_end_matches(" (deleted at exit)")).exists());
}

#[tokio::test]
async fn dev_keeps_a_data_directory_that_is_given() {
    let dir = tempfile::tempdir().expect("a directory");
    let (process, summary) = dev(&dir, "--data-dir=kept").await;
    follow(&summary);
    interrupt(process).await;
    let (_process, summary) = dev(&dir, "--data-dir=kept").await;
    let read = run(&format!("ctl --endpoints={} get hello", field(&summary, "Clients")));
    assert_eq!(read.stdout, "hello\nworld\n", "{read:?}");
}

#[test]
fn mistakes_get_a_remedy() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = format!("dev --port={}", listener.local_addr().expect("an address").port());
    for (arguments, code, remedy) in [
        ("put a secret", 1, "did you mean rusd ctl put?"),
        ("member list", 1, "did you mean rusd ctl member?"),
        ("--endpoints=127.0.0.1:1 get a", 2, "rusd ctl --endpoints"),
        ("snapshot save a.db", 2, "did you mean rusd ctl snapshot save?"),
        ("--rusd-memory-budget=much", 2, "such as 512MiB"),
        ("undo --prefx=/a/", 2, "Did you mean --prefix?"),
        ("limit set /a/ --sise=1", 2, "Did you mean --size?"),
        ("limit", 2, "Usage: rusd limit"),
        ("limit -- list", 2, "Usage: rusd limit"),
        ("top --sort=name", 2, "size, growth, writes"),
        ("dev --members=0", 2, "1..=9"),
        ("dev --port=0 -- --name=a", 2, "--name cannot be passed"),
        ("dev --port=0 -- --max-txn-op=1", 2, "did you mean --max-txn-ops?"),
        (&taken, 1, "with --port"),
    ] {
        let ended = run(arguments);
        assert_eq!(ended.code, Some(code), "{arguments}: {ended:?}");
        assert!(ended.stderr.contains(remedy) && !ended.stderr.contains("secret"), "{ended:?}");
    }
}

#[test]
fn the_short_help_fits_a_screen_and_the_long_one_is_complete() {
    let short = run("-h");
    assert_eq!((short.code, short.stderr.as_str()), (Some(0), ""));
    assert!(short.stdout.lines().count() < 24 && short.stdout.contains("rusd --help"), "{short:?}");
    assert!(short.stdout.lines().all(|line| line.len() <= 80), "{short:?}");
    let long = run("--help").stdout;
    for flag in rusd::config::flags::all() {
        assert!(long.contains(&format!("  --{} ", flag.name)), "--{}", flag.name);
    }

    let dir = tempfile::tempdir().expect("a directory");
    let link = dir.path().join("etcd");
    std::os::unix::fs::symlink(rusd(), &link).expect("a link");
    let mut etcd = Command::new(link);
    etcd.arg("-h");
    assert_eq!(process::run(etcd, TEST_TIMEOUT).stdout, long);
}

#[test]
fn commands_in_etcdctls_syntax_have_help() {
    for name in ["status", "top", "limit set", "undo", "history", "diff", "add", "snapshot get"] {
        for arguments in [format!("{name} a --hex -h"), format!("help {name}")] {
            let ended = run(&arguments);
            assert_eq!(ended.code, Some(0), "{arguments}: {ended:?}");
            assert!(ended.stdout.contains(&format!("Usage: rusd {name} [OPTIONS]")), "{ended:?}");
            assert!(ended.stdout.contains("--endpoints"), "{ended:?}");
        }
    }
}
