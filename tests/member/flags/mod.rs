//! Flag validation and exit codes of the real binary, table-driven. If `tools/bin/etcd` is built,
//! etcd 3.7.4 runs against the same table, so the table can't deviate from etcd.

mod rows;

use rows::{BAD_VALUES, CONTRADICTIONS, FAILED_STARTS, MEMBER, Row, file, row, variable};
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, ports};
use std::path::Path;
use std::process::Command;

/// A temporary directory, and free ports for the placeholders in braces.
struct Sandbox {
    directory: tempfile::TempDir,
    ports: [(&'static str, u16); 3],
}

impl Sandbox {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        Self {
            directory,
            ports: ["{peer}", "{client}", "{other}"].map(|word| (word, ports::free())),
        }
    }

    fn fill(&self, text: &str) -> String {
        self.ports
            .iter()
            .fold(text.to_owned(), |text, (word, port)| text.replace(word, &port.to_string()))
    }

    fn run(&self, binary: &Path, row: &Row) -> RunOutput {
        let mut command = Command::new(binary);
        command.current_dir(self.directory.path()).envs(row.environment.iter().copied());
        for argument in row.arguments {
            let words: Vec<String> = if *argument == MEMBER {
                argument.split(' ').map(Into::into).collect()
            } else {
                vec![(*argument).into()]
            };
            command.args(words.iter().filter(|word| !word.is_empty()).map(|word| self.fill(word)));
        }
        if !row.file.is_empty() {
            std::fs::write(self.directory.path().join("c.yml"), row.file).expect("it writes");
        }
        run(command, TEST_TIMEOUT)
    }
}

/// The error in the last line that has one, or the first line that isn't JSON.
fn error_message(ended: &RunOutput) -> String {
    let json = |line: &str| serde_json::from_str::<serde_json::Value>(line).ok();
    if let Some(bare) = ended.stderr.lines().find(|line| json(line).is_none()) {
        return bare.to_owned();
    }
    let mut errors = ended
        .stderr
        .lines()
        .filter_map(json)
        .filter_map(|line| line["error"].as_str().map(str::to_owned));
    errors.next_back().unwrap_or_default()
}

fn check(table: &[Row], message: Option<&str>) {
    let etcd = rusd_testkit::find_tool("etcd");
    if etcd.is_none() {
        rusd_testkit::skipped("the same messages from etcd itself", "tools/bin/etcd is missing");
    }
    let mut wrong = Vec::new();
    for row in table {
        for binary in [Some(rusd_testkit::rusd()), etcd.clone()].into_iter().flatten() {
            let sandbox = Sandbox::new();
            let ended = sandbox.run(&binary, row);
            let (actual, expected) = (error_message(&ended), sandbox.fill(row.message));
            if ended.code != Some(row.code) || actual != expected {
                wrong.push(format!(
                    "{} {:?} {:?} {}\n  says  {:?} {actual}\n  not   {} {expected}",
                    binary.display(),
                    row.arguments,
                    row.environment,
                    row.file,
                    ended.code,
                    row.code
                ));
            }
            let lines = ended
                .stderr
                .lines()
                .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
            if let Some(message) = message
                && !lines.into_iter().any(|line| line["msg"] == message)
            {
                wrong.push(format!(
                    "{} {:?} has no line {message:?}",
                    binary.display(),
                    row.arguments
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn an_invalid_flag_or_value_exits_with_2_and_a_hint() {
    check(BAD_VALUES, None);
    // `systemctl status` shows only the last ten lines, so the error is repeated at the end.
    for row in BAD_VALUES {
        let ended = Sandbox::new().run(&rusd_testkit::rusd(), row);
        let last = ended.stderr.lines().last().unwrap_or_default();
        assert!(
            ended.stderr.contains("\nUsage:\n") && last.starts_with(row.message),
            "{:?}: {}",
            row.arguments,
            ended.stderr
        );
    }
}

/// The suggestion follows the last line, or is a field of the JSON log line.
#[test]
fn corrections_are_suggested() {
    const SUGGESTIONS: [(Row, &str); 11] = [
        (row(&["--listen-client-urls=0.0.0.0:2379"], 2, ""), "; write http://0.0.0.0:2379\n"),
        (row(&["--quota-backend-bytes=8GB"], 2, ""), "; write 8589934592\n"),
        (row(&["--corrupt-check-time=1day"], 2, ""), "; write 24h\n"),
        (row(&["--initial-cluster-state=foo"], 2, ""), "; write new or existing\n"),
        (row(&["gateway", "start", "--retry-delay=1day"], 1, ""), "\nrusd: write 24h\n"),
        (row(&["--listen-client-url=x"], 2, ""), "; did you mean --listen-client-urls?\n"),
        (row(&["--auto-compaction-mode=period"], 1, ""), "\"advice\":\"write periodic\""),
        (row(&[MEMBER, "--auto-compaction-retention=1day"], 1, ""), "\"advice\":\"write 24h\""),
        (
            row(&[MEMBER, "--initial-cluster=x=127.0.0.1:{peer}"], 1, ""),
            "\"advice\":\"write http://127.0.0.1:{peer}\"",
        ),
        (
            Row { code: 1, ..variable(&[], &[("ETCD_QUOTA_BACKEND_BYTES", "8GB")], "") },
            "\"advice\":\"write 8589934592\"",
        ),
        (file("listen-client-urls: 0.0.0.0:2379", ""), "\nrusd: write http://0.0.0.0:2379\n"),
    ];
    for (row, suggestion) in &SUGGESTIONS {
        let sandbox = Sandbox::new();
        let ended = sandbox.run(&rusd_testkit::rusd(), row);
        assert_eq!(ended.code, Some(row.code), "{:?}: {}", row.arguments, ended.stderr);
        assert!(
            ended.stderr.contains(&sandbox.fill(suggestion)),
            "{:?}: no {suggestion:?} in {}",
            row.arguments,
            ended.stderr
        );
    }
}

/// A broken pipe, as in `rusd --wrong 2>&1 | head -n 1`, doesn't change the exit code.
#[test]
fn a_broken_pipe_changes_no_exit_code() {
    for (arguments, code) in [
        (&["--nope"][..], 2),
        (&["--log-level=foo"], 2),
        (&["--config-file=nope.yml"], 1),
        (&["--help"], 0),
        (&["--version"], 0),
        (&["version"], 0),
        (&["nonsense"], 1),
        (&["completion"], 2),
        (&["snapshot", "status", "nope"], 1),
        (&["snapshot", "restore"], 128),
        (&["gateway", "start", "--endpoints=", "--listen-addr=nope"], 1),
        (&["ctl", "nonsense"], 1),
        (&["ctl", "get"], 128),
        (
            &[
                "ctl",
                "--endpoints=127.0.0.1:1",
                "--dial-timeout=1ms",
                "--command-timeout=100ms",
                "endpoint",
                "health",
            ],
            1,
        ),
    ] {
        let sandbox = Sandbox::new();
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut command = Command::new(rusd_testkit::rusd());
        command
            .current_dir(sandbox.directory.path())
            .args(arguments)
            .stdin(std::process::Stdio::null());
        command.stdout(std::process::Stdio::null()).stderr(writer);
        let status = command.status().expect("it runs");
        assert_eq!(status.code(), Some(code), "{arguments:?}");
    }
}

/// etcd has only the flags, but new users try the subcommands first.
#[test]
fn help_and_version_are_subcommands_too() {
    const ROWS: [(Row, Row, &str); 2] = [
        (row(&["help"], 0, ""), row(&["--help"], 0, ""), "--listen-client-urls"),
        (row(&["version"], 0, ""), row(&["--version"], 0, ""), "etcd Version: "),
    ];
    for (word, flag, part) in ROWS {
        let (ended, expected) = (
            Sandbox::new().run(&rusd_testkit::rusd(), &word),
            Sandbox::new().run(&rusd_testkit::rusd(), &flag),
        );
        assert_eq!((ended.code, &ended.stdout), (Some(0), &expected.stdout));
        assert!(ended.stdout.contains(part), "{}", ended.stdout);
    }
}

/// The error message is etcd's; the advice is rusd's.
#[test]
fn an_unknown_argument_gets_advice() {
    for (arguments, advice) in [
        (&["verison"][..], "did you mean rusd version?"),
        (&["nonsense"], "rusd --help shows all commands and flags"),
        (
            &["--pre-vote", "false"],
            "a boolean flag takes its value after an equals sign, as in --pre-vote=false",
        ),
    ] {
        let ended = Sandbox::new().run(&rusd_testkit::rusd(), &row(arguments, 1, ""));
        assert_eq!(
            (ended.code, &ended.line("failed to verify flags")["advice"]),
            (Some(1), &advice.into())
        );
    }
}

#[test]
fn a_shell_gets_its_script() {
    for (arguments, code, stdout, stderr) in [
        (&["completion", "bash"][..], 0, "--log-level", ""),
        (&["help", "completion"], 0, "Usage: rusd completion <SHELL>", ""),
        (&["completion", "bsh"], 2, "", "a similar value exists: 'bash'"),
        (&["completion"], 2, "", "<SHELL>"),
        (&["--name=x", "completion"], 1, "", "\\\"completion\\\" is not a valid flag"),
    ] {
        let ended = Sandbox::new().run(&rusd_testkit::rusd(), &row(arguments, code, ""));
        assert_eq!(ended.code, Some(code), "{arguments:?}");
        assert!(
            ended.stdout.contains(stdout) && ended.stderr.contains(stderr),
            "{arguments:?}: {}{}",
            ended.stdout,
            ended.stderr
        );
    }
}

#[test]
fn conflicting_flags_exit_with_1_and_one_log_line() {
    check(CONTRADICTIONS, Some("failed to verify flags"));
}

#[test]
fn a_canary_refuses_the_flags_of_a_full_member() {
    for arguments in [
        &["--rusd-canary", "--force-new-cluster"],
        &["--rusd-canary", "--rusd-take-over"],
        &["--rusd-canary", "--rusd-backup-dir=backups"],
    ] {
        let ended = Sandbox::new().run(&rusd_testkit::rusd(), &row(arguments, 1, ""));
        let flag = arguments[1].trim_end_matches("=backups");
        assert_eq!(ended.code, Some(1));
        assert_eq!(error_message(&ended), format!("--rusd-canary cannot be combined with {flag}"));
    }
}

#[test]
fn a_failed_start_exits_with_1_and_a_fatal_line() {
    check(FAILED_STARTS, Some("discovery failed"));
}

#[test]
fn a_variable_beside_its_flag_is_fatal() {
    let message = "conflicting environment variable is shadowed by corresponding command-line flag \
         (either unset environment variable or disable flag))";
    for binary in
        [Some(rusd_testkit::rusd()), rusd_testkit::find_tool("etcd")].into_iter().flatten()
    {
        for environment in [&[("ETCD_NAME", "y")], &[("ETCD_NAME", "")]] {
            let ended =
                Sandbox::new().run(&binary, &Row { environment, ..row(&["--name=x"], 1, "") });
            let line = ended.line(message);
            assert_eq!(
                (ended.code, &line["level"], &line["environment-variable"]),
                (Some(1), &"fatal".into(), &"ETCD_NAME".into())
            );
        }
    }
}

/// Where etcd panics, the error text is our own.
#[test]
fn an_unknown_log_level_is_refused() {
    let mut command = Command::new(rusd_testkit::rusd());
    command.arg("--log-level=foo");
    let ended = run(command, TEST_TIMEOUT);
    assert_eq!(
        (ended.code, ended.stderr.as_str()),
        (Some(2), "unrecognized level: \"foo\"; write debug, info, warn, error, panic or fatal\n")
    );
}

#[test]
fn version_and_help_are_printed() {
    let sandbox = Sandbox::new();
    let ended = sandbox.run(&rusd_testkit::rusd(), &row(&["--version"], 0, ""));
    let lines: Vec<&str> = ended.stdout.lines().collect();
    assert_eq!((ended.code, lines[0], lines.len()), (Some(0), "etcd Version: 3.7.4", 7));
    let starts = [
        "etcd Version: ",
        "Git SHA: ",
        "Go Version: ",
        "Go OS/Arch: linux/",
        "rusd Version: ",
        "Commit Date: ",
        "Build: ",
    ];
    for (line, start) in lines.iter().zip(starts) {
        assert!(line.starts_with(start), "{line}");
    }
    // A clone, an archive and a package know their commit. Only a bare copy of the files doesn't.
    if Path::new(env!("CARGO_MANIFEST_DIR")).join(".git").exists() {
        assert!(
            lines[1]["Git SHA: ".len()..].bytes().all(|byte| byte.is_ascii_hexdigit())
                && lines[5].contains("Z"),
            "{lines:?}"
        );
    }
    for spelling in [&["-help"], &["--help"]] {
        let ended = sandbox.run(&rusd_testkit::rusd(), &row(spelling, 0, ""));
        assert_eq!(ended.code, Some(0));
        assert!(
            ended.stderr.starts_with("Usage:"),
            "the usage goes to stderr, as with etcd: {}",
            ended.stderr
        );
        for flag in rusd::config::flags::all() {
            assert!(
                ended.stdout.contains(&format!("  --{} ", flag.name)),
                "--help lacks {}",
                flag.name
            );
        }
    }
}
