//! `rusd bundle`: the files that it writes. `scripts/package-test.sh` installs them under systemd.

use crate::harness::process::{RunOutput, run};
use crate::harness::{TEST_TIMEOUT, rusd};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

fn bundle(directory: &Path, hosts: &[&str]) -> RunOutput {
    let mut command = Command::new(rusd());
    command.arg("bundle").arg(directory).args(hosts);
    run(command, TEST_TIMEOUT)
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
