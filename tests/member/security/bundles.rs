//! `rusd bundle`: the files that it writes, and what they install in a directory that stands in for
//! a host. `scripts/package-test.sh` installs them under systemd.

use rusd_testkit::cluster::READY;
use rusd_testkit::process::{Process, RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, ports, rusd};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

fn bundle(directory: &Path, hosts: &[&str]) -> RunOutput {
    let mut command = Command::new(rusd());
    command.arg("bundle").arg(directory).args(hosts);
    run(command, TEST_TIMEOUT)
}

fn succeeded(output: RunOutput) -> String {
    assert_eq!(output.code, Some(0), "{output:?}");
    output.stdout + &output.stderr
}

fn read(path: PathBuf) -> String {
    fs::read_to_string(path).expect("the file exists")
}

fn edit(path: PathBuf, change: impl Fn(String) -> String) {
    let text = fs::read_to_string(&path).unwrap_or_default();
    fs::write(path, change(text)).expect("the file is writable");
}

/// The root directory of a host.
struct Host(PathBuf);

impl Host {
    /// Runs a bundle with its paths below this directory, and without root or systemd.
    fn install(&self, bundle: PathBuf) -> RunOutput {
        const STAND_INS: &str = "id() { echo 0; }; chown() { :; }; sleep() { :; }; env() { :; }
            systemctl() { case $* in *LoadState*) echo loaded;; *SubState*) echo running;; esac; }";
        let mut script = read(bundle);
        for path in ["etc/default", "etc/rusd", "var/lib/etcd", "run/systemd/system"] {
            fs::create_dir_all(self.0.join(path)).expect("a directory");
            script = script.replace(&format!("/{path}"), &self.0.join(path).to_string_lossy());
        }
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{STAND_INS}\n{script}")]);
        run(shell, TEST_TIMEOUT)
    }

    /// A shell command with the installed settings. `$1` is rusd.
    fn shell(&self, line: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("set -a; . etc/default/rusd; {line}"), "sh"]).arg(rusd());
        shell.current_dir(&self.0).env("ETCD_DATA_DIR", "var/lib/etcd/default");
        shell
    }

    fn setting(&self, name: &str) -> String {
        succeeded(run(self.shell(&format!("printf %s \"${name}\"")), TEST_TIMEOUT))
    }

    fn start(&self) -> Process {
        Process::spawn(self.shell("exec \"$1\""), &self.0.join("log"))
    }
}

#[test]
fn edits_survive_on_the_workstation_and_on_the_host() {
    let root = tempfile::tempdir().expect("a directory");
    let prod = root.path().join("prod");
    let host = Host(root.path().join("a"));
    let update = |shared: &str, key: &str| {
        edit(prod.join("cluster.env"), |_| {
            format!("{shared}\nETCD_RUSD_BACKUP_KEY_FILE=/etc/rusd/backup.key")
        });
        edit(prod.join("backup.key"), |_| key.into());
        succeeded(bundle(&prod, &["a=127.0.0.1"]));
        host.install(prod.join("a.sh"))
    };
    succeeded(bundle(&prod, &["a=127.0.0.1"]));
    edit(prod.join("member-a.env"), |text| {
        let lines = text.lines().chain(["ETCD_LOG_LEVEL=warn"]);
        lines.map(|line| line.replacen('=', "=\"", 1) + "\"\r\n").collect()
    });
    let edited = read(prod.join("member-a.env"));
    succeeded(update("ETCD_LOG_LEVEL=info\nA=1\nB=1\nC=1\nD=1\nURL=s3://b?c=$(d)&e", "first"));
    assert_eq!(read(prod.join("member-a.env")), edited);
    assert!(read(prod.join("client.env")).contains("='https://127.0.0.1:2379'\n"));
    assert_eq!(
        ["ETCD_LOG_LEVEL", "URL"].map(|name| host.setting(name)),
        ["warn", "s3://b?c=$(d)&e"]
    );

    fs::create_dir_all(host.0.join("var/lib/etcd/default/member")).expect("a directory");
    let defaults = host.0.join("etc/default/rusd");
    edit(defaults.clone(), |text| text.replace("\nA=1\nB=1", "\n# Why.\nA = 'own'") + "E=own\n");
    let shared = "A=2\nB=1\nC=2\nE=2";
    let output = succeeded(update(shared, "second"));
    assert!(
        output.contains("the bundle's: A B E\n") && output.contains("changed C D URL "),
        "{output}"
    );
    assert_eq!(
        ["A", "B", "C", "D", "E"].map(|name| host.setting(name)),
        ["own", "", "2", "", "own"]
    );
    let key = host.0.join("etc/rusd/backup.key");
    assert_eq!([key.clone(), key.with_extension("key.old")].map(read), ["second", "first"]);

    let settled = read(defaults.clone());
    assert!(settled.contains("# Why.\n"), "{settled}");
    edit(key.clone(), |_| "rotated on the host".into());
    assert!(!succeeded(update(shared, "third")).contains("restart"));
    assert_eq!(read(key), "rotated on the host");
    for refused in ["ETCD_DATA_DIR=/var/lib/etcd/other", "FILE=/etc/rusd/missing"] {
        assert_eq!(update(refused, "third").code, Some(1), "{refused}");
    }
    assert_eq!(read(defaults), settled);
    edit(prod.join("cluster.env"), |_| "FILE=/etc/rusd/ca.key".into());
    assert_eq!(bundle(&prod, &[]).code, Some(1));
    edit(prod.join("cluster.env"), |_| "A=1 # Why.".into());
    assert!(succeeded(bundle(&prod, &[])).contains("a comment needs its own line"));
    edit(prod.join("member-a.env"), |_| String::new());
    assert!(bundle(&prod, &[]).stderr.contains("member-a.env has no settings"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_host_joins_with_the_settings_of_the_cluster() {
    let root = tempfile::tempdir().expect("a directory");
    let prod = root.path().join("prod");
    // Connections between loopback addresses come from 127.0.0.1.
    succeeded(bundle(&prod, &["a=127.0.0.1", "b=127.0.0.2,127.0.0.1", "c=127.0.0.3,127.0.0.1"]));
    let [client, peer] = [(); 2].map(|()| ports::free());
    for name in ["a", "b", "c"] {
        edit(prod.join(format!("member-{name}.env")), |text| {
            let text = text.replace(":2379\n", ":CLIENT\n").replace(":2380", &format!(":{peer}"));
            text.replace(":CLIENT", &format!(":{client}")) + &format!("COMMON=all\nOWN={name}\n")
        });
    }
    edit(prod.join("cluster.env"), |text| text + "ETCD_STRICT_RECONFIG_CHECK=false\n");
    succeeded(bundle(&prod, &[]));
    let hosts = ["a", "b", "c", "new"].map(|name| Host(root.path().join(name)));
    let mut members = Vec::new();
    for (host, name) in hosts.iter().zip(["a", "b", "c"]) {
        succeeded(host.install(prod.join(format!("{name}.sh"))));
        edit(host.0.join("etc/default/rusd"), |text| text + "ETCD_QUOTA_BACKEND_BYTES=99000000\n");
        members.push(host.start());
    }
    for member in &mut members {
        member.wait_line(READY).await;
    }
    let until = async |arguments: &[&str], code: i32, text: &str| {
        eventually(text, || async {
            let output = bundle(&prod, arguments);
            println!("{output:?}");
            (output.code == Some(code) && output.stderr.contains(text)).then_some(())
        })
        .await;
    };
    let old_key = read(prod.join("member-c.key"));
    until(&["--replace", "c=127.0.0.3"], 1, "c is still running").await;
    assert_eq!(read(prod.join("member-c.key")), old_key);

    members[2].kill();
    until(&["--replace", "c=127.0.0.3"], 0, "members have: ETCD_QUOTA_BACKEND_BYTES.").await;
    assert!(hosts[2].install(prod.join("c.sh")).stderr.contains("c was replaced"));
    // The operator chooses another host before the replacement has started.
    until(&["--replace", "c=127.0.0.4,127.0.0.1"], 0, "").await;
    succeeded(hosts[3].install(prod.join("c.sh")));
    assert_eq!(
        ["OWN", "ETCD_STRICT_RECONFIG_CHECK"].map(|name| hosts[3].setting(name)),
        ["c", "false"]
    );
    assert_ne!(read(prod.join("member-c.key")), old_key);
    members[2] = hosts[3].start();
    eventually("three healthy voters", || async {
        let status = run(hosts[3].shell(". ../prod/client.env; \"$1\" status"), TEST_TIMEOUT);
        (status.code == Some(0) && status.stdout.contains("\nc ")).then_some(())
    })
    .await;

    until(&["--standby"], 1, "--standby adds one host").await;
    until(&["--standby", "s=127.0.0.6,127.0.0.1"], 0, "").await;
    let distant = Host(root.path().join("s"));
    succeeded(distant.install(prod.join("s.sh")));
    members.push(distant.start());
    eventually("a healthy standby", || async {
        let status = run(distant.shell(". ../prod/client.env; \"$1\" status"), TEST_TIMEOUT);
        (status.code == Some(0) && status.stdout.contains(" standby")).then_some(())
    })
    .await;

    until(&["d=127.0.0.5"], 0, "").await;
    let added = read(prod.join("member-d.env"));
    assert!(added.contains("COMMON=all\n") && !added.contains("OWN="), "{added}");
    assert!(added.contains(&format!("d=https://127.0.0.5:{peer}")), "{added}");
}

#[test]
fn each_bundle_has_its_own_key_and_the_same_cluster() {
    let root = tempfile::tempdir().expect("a directory");
    let directory = root.path().join("it's $(here)");
    let read = |name: &str| fs::read_to_string(directory.join(name)).expect("it was written");
    let hosts = ["b=[::1]", "a=127.0.0.1", "c=c.test"];
    assert_eq!(bundle(&directory, &hosts).code, Some(0));
    let cluster = "=a=https://127.0.0.1:2380,b=https://[::1]:2380,c=https://c.test:2380\n";
    for name in ["a", "b", "c"] {
        let text = read(&format!("{name}.sh"));
        assert!(text.contains(cluster) && text.contains(&read(&format!("member-{name}.key"))));
        assert_eq!(text.matches("BEGIN PRIVATE KEY").count(), 1);
        let file = fs::metadata(directory.join(format!("{name}.sh"))).expect("it was written");
        assert_eq!(file.permissions().mode() & 0o777, 0o600);
    }
    assert!(read("c.sh").contains("ETCD_LISTEN_PEER_URLS=https://0.0.0.0:2380\n"));
    let mut shell = Command::new("sh");
    shell.args(["-c", r#". "$0/client.env" && cat "$ETCDCTL_CERT""#]).arg(&directory);
    assert_eq!(run(shell, TEST_TIMEOUT).stdout, read("root.crt"));

    let before = read("a.sh");
    for (hosts, code) in
        [(&hosts[..], 0), (&[], 0), (&["a=127.0.0.9"], 1), (&["a=127.0.0.1", "d=127.0.0.4"], 1)]
    {
        assert_eq!(bundle(&directory, hosts).code, Some(code), "{hosts:?}");
        assert_eq!(read("a.sh"), before, "{hosts:?}");
    }
}

#[test]
fn invalid_hosts_are_rejected_before_anything_is_written() {
    let root = tempfile::tempdir().expect("a directory");
    let directory = root.path().join("cluster");
    for hosts in [
        &["a"][..],
        &["a="],
        &["../a=127.0.0.1"],
        &["a=0.0.0.0"],
        &["a=127.0.0.256"],
        &["a=a.test:2380"],
        &["a=$(id)"],
        &["a=127.0.0.1", "a=127.0.0.2"],
        &["a=127.0.0.1", "b=127.0.0.1"],
    ] {
        assert_eq!(bundle(&directory, hosts).code, Some(2), "{hosts:?}");
    }
    assert_eq!(bundle(&directory, &[]).code, Some(1));
    assert!(!directory.exists());
}

#[test]
fn merged_settings_are_checked_and_binary_files_are_carried() {
    let root = tempfile::tempdir().expect("a directory");
    let prod = root.path().join("prod");
    succeeded(bundle(&prod, &["a=127.0.0.1"]));
    for setting in [
        "ETCD_HEARTBEAT_INTERVAL=500",
        "ETCD_AUTO_COMPACTION_RETENTION=7d",
        "ETCD_RUSD_BACKUP_TO=file:///backup",
        "ETCD_LOG_LEVEL=loud",
        "ETCD_AUTH_TOKEN=jwt",
    ] {
        edit(prod.join("cluster.env"), |_| setting.into());
        assert!(bundle(&prod, &[]).stderr.contains("a will not start"), "{setting}");
    }
    let bytes: Vec<u8> = (0..=255).chain(*b"\x007\\c%s\n\n").collect();
    fs::write(prod.join("revoked.crl"), &bytes).expect("it writes");
    edit(prod.join("cluster.env"), |_| "ETCD_CLIENT_CRL_FILE=/etc/rusd/revoked.crl".into());
    assert_eq!(bundle(&prod, &[]).stderr, "");
    let host = Host(root.path().join("a"));
    succeeded(host.install(prod.join("a.sh")));
    assert_eq!(fs::read(host.0.join("etc/rusd/revoked.crl")).expect("it is installed"), bytes);
}
