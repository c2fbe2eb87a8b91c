//! Damaged objects and wrong keys are named and change nothing; secrets don't reach the store.

use super::store::{Store, wait_metric};
use super::{assert_has, put};
use rusd::backup::continuous::generate_key;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, eventually};
use std::fs;
use std::path::Path;

const SECRET: &str = "correct-horse-battery-staple";

fn name(file: &Path) -> &str {
    file.file_name().and_then(|name| name.to_str()).expect("a name")
}

fn has_secret(store: &Store) -> bool {
    [store.files("base"), store.files("log")]
        .concat()
        .iter()
        .any(|file| String::from_utf8_lossy(&fs::read(file).expect("read")).contains(SECRET))
}

#[tokio::test]
async fn a_damaged_object_is_named_and_no_data_directory_changes() {
    let store = Store::local();
    let mut cluster = store.cluster(1, &[]).await;
    store.wait_uploaded(1, put(&cluster, "first", SECRET).await).await;
    store.wait_uploaded(1, put(&cluster, "second", SECRET).await).await;
    cluster.terminate(0).await;
    assert!(!has_secret(&store));
    let (base, segments) = (store.files("base").remove(0), store.files("log"));
    let [.., segment, last] = &segments[..] else { panic!("{segments:?}") };
    let data_dir = || {
        let entries = fs::read_dir(&cluster.members[0].data_dir).expect("listed");
        entries.map(|entry| entry.expect("listed").file_name()).collect::<Vec<_>>()
    };
    let untouched = data_dir();
    let check = |parts: &[&str]| {
        for done in [store.restore(&cluster, 0, &[]), store.rusd(&["backup", "verify", "URL"])] {
            assert_eq!(done.code, Some(1), "{done:?}");
            assert_has(&done.stderr, parts);
        }
        assert_eq!(data_dir(), untouched);
    };
    for file in [&base, segment] {
        let intact = fs::read(file).expect("read");
        let mut altered = intact.clone();
        altered[intact.len() - 20] ^= 1;
        for (content, problem) in [
            (altered, "altered"),
            (intact[..intact.len() - 1].to_vec(), "truncated"),
            (fs::read(last).expect("read"), "renamed"),
        ] {
            fs::write(file, content).expect("written");
            check(&[name(file), problem]);
        }
        fs::remove_file(file).expect("removed");
        let position = name(file).split('_').next().expect("a position");
        check(&[if *file == base { "/base/" } else { position }, "is missing"]);
        fs::write(file, intact).expect("written");
    }
    let key = fs::read(store.path("key")).expect("read");
    fs::write(store.path("key"), generate_key()).expect("written");
    check(&[name(&base), "is encrypted with key"]);
    fs::write(store.path("key"), key).expect("written");
    assert_eq!(store.restore(&cluster, 0, &[]).code, Some(0));
}

#[tokio::test]
async fn commands_work_around_a_damaged_base_and_an_unwritable_temporary_directory() {
    let store = Store::local();
    let mut cluster = store.cluster(1, &["--rusd-backup-base-interval=1s"]).await;
    store.wait_uploaded(1, put(&cluster, "key", "wanted").await).await;
    eventually("three bases", || async { (store.files("base").len() >= 3).then_some(()) }).await;
    cluster.kill(0);
    let bases = store.files("base");
    let [oldest, .., newest] = &bases[..] else { panic!("{bases:?}") };
    for base in [oldest, newest] {
        fs::write(base, "damaged").expect("written");
    }
    let restored = store.restore(&cluster, 0, &[]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    assert_has(&restored.stderr, &[name(newest), "Using the older base"]);
    let data_dir = cluster.members[0].data_dir.to_str().expect("UTF-8");
    assert_eq!(store.output(&["snapshot", "get", data_dir, "key"]), "key\nwanted\n");
    let history = store.rusd(&["history", "key", "--backup=URL"]);
    assert_has(&history.stdout, &["+ wanted"]);
    assert_has(&history.stderr, &[name(oldest)]);

    let mut verify = std::process::Command::new(rusd_testkit::rusd());
    verify.args(["backup", "verify", &store.url, "--backup-key-file"]).arg(store.path("key"));
    verify.env("TMPDIR", store.path("absent")).env("ETCD_DATA_DIR", data_dir);
    let verified = run(verify, TEST_TIMEOUT);
    assert_eq!(verified.code, Some(1), "{verified:?}");
    assert_has(&verified.stderr, &[name(oldest), name(newest)]);
    assert_has(&verified.stdout, &["1 keys, the newest state"]);
}

/// A script would take the empty output for a whole one.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_command_fails_if_it_cannot_write_its_result() {
    let store = Store::local();
    let cluster = store.cluster(1, &[]).await;
    store.wait_uploaded(1, put(&cluster, "key", "").await).await;
    drop(cluster);
    let key = format!("--backup-key-file={}", store.path("key").display());
    for arguments in [&["backup", "verify", &store.url, &key][..], &["bitnami", "env"]] {
        for (output, code) in [("/dev/null", 0), ("/dev/full", 1)] {
            let mut command = std::process::Command::new("sh");
            command.args(["-c", r#"exec "$@" >"$0""#, output]).arg(rusd_testkit::rusd());
            command.args(arguments).env("ETCD_ROOT_PASSWORD", SECRET);
            let done = run(command, TEST_TIMEOUT);
            assert_eq!(done.code, Some(code), "{arguments:?} to {output}: {done:?}");
        }
    }
}

#[tokio::test]
async fn a_scheduled_verification_reports_a_damaged_segment() {
    let store = Store::local();
    let cluster = store.cluster(1, &["--rusd-backup-verify-interval=1s"]).await;
    store.wait_uploaded(1, put(&cluster, "key", "").await).await;
    wait_metric(&cluster, 0, "rusd_backup_verification_age_seconds", |_| true).await;
    let segment = store.files("log").pop().expect("a segment");
    fs::write(&segment, "damaged").expect("written");
    wait_metric(&cluster, 0, "rusd_backup_verification_failing", |failing| failing == 1.0).await;
    assert_has(&cluster.log(0), &[name(&segment)]);

    // A new key causes a new base. That ends the failure, which must not hide the damage.
    put(&cluster, "key", "later").await;
    let old = fs::read_to_string(store.path("key")).expect("read");
    fs::write(store.path("new"), format!("{}\n{old}", generate_key())).expect("written");
    fs::rename(store.path("new"), store.path("key")).expect("renamed");
    wait_metric(&cluster, 0, "rusd_backup_verification_failing", |failing| failing == 0.0).await;
    wait_metric(&cluster, 0, "rusd_backup_gaps_total", |gaps| gaps == 1.0).await;
}

#[tokio::test]
async fn an_emptied_store_gets_a_new_base() {
    let store = Store::local();
    let cluster = store.cluster(1, &["--rusd-backup-verify-interval=1s"]).await;
    let files = [store.files("base"), store.files("log")].concat();
    files.into_iter().try_for_each(fs::remove_file).expect("removed");
    wait_metric(&cluster, 0, "rusd_backup_gaps_total", |gaps| gaps >= 1.0).await;
    store.wait_uploaded(1, put(&cluster, "key", "").await).await;
}

#[tokio::test]
async fn keys_are_introduced_and_rotated_without_a_gap() {
    let store = Store::local();
    let mut cluster = store.prepare(1, &["--rusd-backup-plaintext"]);
    let encrypting = cluster.members[0].flags.clone();
    cluster.members[0].flags.retain(|flag| !flag.contains("key-file"));
    cluster.start(0);
    store.wait_uploaded(1, put(&cluster, "key", SECRET).await).await;
    assert!(has_secret(&store));
    cluster.terminate(0).await;
    cluster.members[0].flags = encrypting;
    cluster.start(0);
    let keys = async |count: usize| {
        let has_all =
            || store.timelines()[0]["keys"].as_array().is_some_and(|at| at.len() == count);
        eventually("a base with the new key", || async { has_all().then_some(()) }).await;
    };
    keys(2).await;
    // As an editor on Windows saves it.
    let (old, new) = (fs::read_to_string(store.path("key")).expect("read"), generate_key());
    fs::write(store.path("new"), format!("\u{feff}# rotated\r\n{new} \r\n{old}\r\n"))
        .expect("written");
    fs::rename(store.path("new"), store.path("key")).expect("renamed");
    keys(3).await;
    let timeline = store.wait_uploaded(1, put(&cluster, "key", "newest").await).await;
    assert_eq!(timeline["windows"].as_array().map(Vec::len), Some(1));
    drop(cluster);
    assert_has(&store.rusd(&["backup", "verify", "URL"]).stderr, &["is not encrypted"]);
    store.output(&["backup", "verify", "URL", "--backup-plaintext"]);
    fs::write(store.path("key"), new).expect("written");
    store.output(&["restore", "URL", "--output", store.path("out.db").to_str().expect("UTF-8")]);
}

/// Each is refused before any request is made. The endpoints are on loopback regardless.
#[test]
fn a_member_refuses_unsafe_or_incomplete_settings() {
    let at = |url: &str| format!("--rusd-backup-to={url}?endpoint=http://127.0.0.1:1");
    let plaintext = "--rusd-backup-plaintext";
    for (flags, message) in [
        (&[&at("s3://bucket")[..]][..], "needs --rusd-backup-key-file"),
        (&[&at("s3://bucket"), plaintext], "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
        (&[&at("gs://bucket"), plaintext], "set GOOGLE_APPLICATION_CREDENTIALS"),
        (&[&at("az://container"), plaintext], "set AZURE_STORAGE_ACCOUNT_NAME"),
        (&[&at("s3://bucket"), "--rusd-backup-key-file=/dev/null"], "it holds no key"),
        (&[&at("s3://key:hunter2@bucket"), plaintext], "holds no credentials"),
        (&["--rusd-backup-retention=1h"], "has no effect without --rusd-backup-to"),
    ] {
        let cluster = Cluster::prepare(1, flags);
        let mut command = cluster.command(0);
        command.env_clear();
        let refused = run(command, TEST_TIMEOUT);
        assert_eq!(refused.code, Some(1), "{refused:?}");
        assert_has(&refused.stderr, &[message]);
        assert!(!refused.stderr.contains("hunter2") && !cluster.members[0].data_dir.exists());
    }
}

/// A secret that was made with `echo` ends with a newline.
#[test]
fn credentials_are_trimmed_or_refused() {
    for (id, code, message) in
        [("id\n", 1, "127.0.0.1:1"), ("i\nd", 2, "AWS_ACCESS_KEY_ID has a space")]
    {
        let mut command = std::process::Command::new(rusd_testkit::rusd());
        command.args(["backup", "list", "s3://bucket?endpoint=http://127.0.0.1:1"]);
        command.env_clear().envs([("AWS_ACCESS_KEY_ID", id), ("AWS_SECRET_ACCESS_KEY", "secret")]);
        let done = run(command, TEST_TIMEOUT);
        assert_eq!(done.code, Some(code), "{done:?}");
        assert_has(&done.stderr, &[message]);
    }
}
