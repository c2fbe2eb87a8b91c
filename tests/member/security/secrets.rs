//! Secrets stay out of output, of files that others can read, and of requests to the wrong server.

use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_are_hidden_in_json_and_backups_are_private() {
    let backup = tempfile::tempdir().expect("a directory");
    let to = format!("--rusd-backup-to=file://{}", backup.path().display());
    let cluster = Cluster::running(1, &[&to, "--rusd-backup-plaintext"]).await;
    let url = cluster.members[0].client_url();
    let secret = r#"{"apiVersion":"v1","kind":"Secret","metadata":{},"data":{"a":"swordfish"}}"#;
    Client::long_timeout(&url).put("k", secret).await.expect("a put");
    for arguments in [&["history", "k"][..], &["diff", "k", "--from=1"]] {
        for is_asked in [false, true] {
            let mut command = Command::new(rusd());
            command.args(arguments).args(["-wjson", "--endpoints", &url]);
            command.arg(format!("--show-secrets={is_asked}"));
            let output = run(command, TEST_TIMEOUT).stdout;
            let found = ["swordfish", "eyJhcGlW", "is_hidden"].map(|text| output.contains(text));
            assert_eq!(found, [is_asked, is_asked, !is_asked], "{output}");
        }
    }
    let timeline =
        eventually("an upload", || async { backup.path().read_dir().ok()?.next()?.ok() });
    let mode = timeline.await.metadata().expect("a directory").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

/// The region is invalid, so that no request is sent.
#[test]
fn no_line_of_a_credentials_file_is_dropped_silently() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (line, expected) in [
        ("ENDPOINT_URL = swordfish", "AWS_ENDPOINT_URL is not a valid endpoint"),
        ("endpoint = http://a:swordfish@127.0.0.1:1", "holds a user or a password"),
        ("AWS_S3_ENDPOINT = 127.0.0.1:1", "has an unknown name"),
        ("swordfish==", "ignoring line 3"),
        ("aws_secret_access_key = swordfish", "ignoring line 1"),
        ("", "AWS_REGION has a space"),
    ] {
        let text = format!("aws_secret_access_key = a\rRegion = b c\r{line}");
        std::fs::write(&file, text).expect("it writes");
        let mut command = Command::new(rusd());
        command.env_clear().env("AWS_ENDPOINT_URL", "http://127.0.0.1:1");
        command
            .args(["backup", "list", "s3://bucket", "--backup-credentials-file"])
            .arg(file.path());
        let said = run(command, TEST_TIMEOUT).stderr;
        assert!(said.contains(expected) && !said.contains("swordfish"), "{line}: {said}");
    }
}
