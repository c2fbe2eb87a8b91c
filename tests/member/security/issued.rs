//! Certificates issued by `rusd certs` are accepted by rusd and by Go (the real etcd and etcdctl).
//! `rusd status` and `rusd doctor` use them, and warn before they expire.

use rusd_testkit::client::etcdctl;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd, skipped, tool};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const OWNERS: [&str; 3] =
    ["--member=0=localhost,127.0.0.1,::1", "--member=1=127.0.0.1", "--client=root"];

fn certs(directory: &Path, arguments: &[&str]) -> RunOutput {
    let mut command = Command::new(rusd());
    command.arg("certs").arg(directory).args(arguments);
    run(command, TEST_TIMEOUT)
}

/// All files of the directory.
fn files(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(directory).expect("it lists").flatten();
    entries
        .map(|entry| {
            (
                entry.file_name().into_string().expect("text"),
                fs::read(entry.path()).expect("it reads"),
            )
        })
        .collect()
}

/// Configures mTLS on both ports of all members, without plaintext.
fn secure(cluster: &mut Cluster, pki: &Path) {
    let file = |name: String| pki.join(name).display().to_string();
    for (place, member) in cluster.members.iter_mut().enumerate() {
        let [client, peer] =
            [member.client_url(), member.peer_url()].map(|url| url.replace("http:", "https:"));
        let (certificate, key) =
            (file(format!("member-{place}.crt")), file(format!("member-{place}.key")));
        member.flags = [
            ("listen-client-urls", &client),
            ("advertise-client-urls", &client),
            ("listen-peer-urls", &peer),
        ]
        .into_iter()
        .chain([
            ("initial-advertise-peer-urls", &peer),
            ("trusted-ca-file", &file("ca.crt".into())),
        ])
        .chain([
            ("peer-trusted-ca-file", &file("ca.crt".into())),
            ("cert-file", &certificate),
            ("key-file", &key),
        ])
        .chain([("peer-cert-file", &certificate), ("peer-key-file", &key)])
        .map(|(flag, value)| format!("--{flag}={value}"))
        .chain(["--client-cert-auth".into(), "--peer-client-cert-auth".into()])
        .collect();
    }
    cluster.initial_cluster = cluster.peers().replace("http:", "https:");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_and_clients_connect_with_issued_certificates() {
    for program in [rusd(), tool("etcd")] {
        let mut cluster = Cluster::prepare(2, &[]);
        let pki: PathBuf = cluster.root().join("pki");
        let made = certs(&pki, &OWNERS);
        assert!(
            made.code == Some(0)
                && made.stdout.contains("member-0.crt: for localhost, 127.0.0.1, ::1, valid until"),
            "{made:?}"
        );
        cluster.members.iter_mut().for_each(|member| member.binary = program.clone());
        secure(&mut cluster, &pki);
        cluster.start_all();
        cluster.wait_all().await;
        let endpoints: Vec<String> =
            cluster.endpoints().iter().map(|url| url.replace("http:", "https:")).collect();
        let flag = |name: &str, file: &str| format!("--{name}={}", pki.join(file).display());
        let files = [flag("cacert", "ca.crt"), flag("cert", "root.crt"), flag("key", "root.key")];
        let ask = |arguments: &[&str]| {
            etcdctl(&endpoints, &[&files.each_ref().map(String::as_str)[..], arguments].concat())
        };
        eventually("a put", || async { (ask(&["put", "a", "1"]).code == Some(0)).then_some(()) })
            .await;
        // The files are renewed while members run, and take effect on the next connection.
        let renewed = certs(&pki, &["--renew"]);
        assert!(renewed.code == Some(0) && renewed.stdout.lines().count() == 3, "{renewed:?}");
        let health = ask(&["endpoint", "health"]);
        assert_eq!(health.code, Some(0), "{health:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_warns_about_clients_and_the_ca_until_they_are_renewed() {
    let mut cluster = Cluster::prepare(1, &["--bcrypt-cost=4"]);
    let pki = cluster.root().join("pki");
    let owners = [&OWNERS[..], &["--client=billing", "--ca-days=3"]].concat();
    assert_eq!(certs(&pki, &owners).code, Some(0));
    // Clients keep the first CA certificate throughout.
    fs::copy(pki.join("ca.crt"), pki.join("first.pem")).expect("a copy");
    secure(&mut cluster, &pki);
    cluster.start_all();
    cluster.wait_all().await;
    let run_as = |user: &str, line: &str| {
        let mut command = Command::new(rusd());
        command.args(line.split(' ')).current_dir(&pki).args([
            format!("--endpoints={}", cluster.endpoints()[0].replace("http:", "https:")),
            format!("--cert={user}.crt"),
            format!("--key={user}.key"),
        ]);
        command.args(["--cacert=first.pem", "--dial-timeout=40s", "--command-timeout=40s"]);
        run(command, TEST_TIMEOUT)
    };
    let status = async |user: &str, expected: &[&str], fragment: &str| {
        eventually(fragment, || async {
            let output = run_as(user, "status -w json").stdout;
            let report: serde_json::Value = serde_json::from_str(&output).ok()?;
            let names =
                report["findings"].as_array()?.iter().filter_map(|one| one["name"].as_str());
            (names.eq(expected.iter().copied()) && output.contains(fragment)).then_some(output)
        })
        .await
    };
    for line in ["ctl user add root:pw", "ctl user grant-role root root", "ctl auth enable"] {
        assert_eq!(run_as("root", line).code, Some(0), "{line}");
    }
    let all = ["ca_certificate", "certificate", "client_certificate"];
    let unprivileged = status("billing", &all, "rusd certs DIR --renew-ca").await;
    assert!(!unprivileged.contains("CN="), "only root may see client names: {unprivileged}");
    assert_eq!(certs(&pki, &["--renew-ca"]).code, Some(0));
    status("root", &["client_certificate"], "Due for renewal: CN=billing at 127.0.0.1.").await;
    status("billing", &[], "\"is_well\":true").await;
}

/// The member has its own network namespace, in which the members of other tests do not count.
#[tokio::test(flavor = "multi_thread")]
async fn status_and_doctor_find_the_member_on_their_host() {
    let isolate = ["unshare", "--net", "sh", "-c", "ip link set lo up && exec \"$0\" \"$@\""];
    if !Command::new(isolate[0])
        .args(&isolate[1..])
        .arg("true")
        .status()
        .is_ok_and(|it| it.success())
    {
        return skipped("finding the running member", "no network namespace can be created");
    }
    let mut cluster = Cluster::prepare(1, &[]);
    let root = cluster.root().to_owned();
    assert_eq!(certs(&root.join("pki"), &[OWNERS[0], "--days=3"]).code, Some(0));
    secure(&mut cluster, Path::new("pki"));
    let member = &mut cluster.members[0];
    member.prefix = isolate.map(String::from).into();
    member.setup = Some(std::sync::Arc::new(move |command| _ = command.current_dir(&root)));
    let variables = [
        ("ETCD_RUSD_BACKUP_TO", "s3://bucket/a?endpoint=http://127.0.0.1:1"),
        ("ETCD_RUSD_BACKUP_PLAINTEXT", "true"),
        ("AWS_ACCESS_KEY_ID", "test"),
        ("AWS_SECRET_ACCESS_KEY", "test"),
    ];
    member.environment.extend(variables.map(|(name, value)| (name.into(), value.into())));
    cluster.start_all();
    cluster.wait_all().await;
    let namespace = format!("--net=/proc/{}/ns/net", cluster.members[0].process().pid());
    let on_host = |variables: &[&str], arguments: &[&str]| {
        let mut command = Command::new("nsenter");
        command.args([&namespace, "env"]).args(variables).arg(rusd()).args(arguments);
        run(command, TEST_TIMEOUT).stdout
    };
    let finding = "The server and peer certificate of m0 expires in 2 days.";
    let reports = async |command: &str| {
        eventually(command, || async {
            Some(on_host(&[], &[command])).filter(|text| text.contains(finding))
        })
        .await
    };
    assert!(!reports("status").await.contains("A client certificate"));
    let doctor = reports("doctor").await;
    assert!(doctor.contains("s3://bucket/a") && !doctor.contains("no credentials"), "{doctor}");
    for explicit in [
        on_host(&[], &["status", "--endpoints=127.0.0.1:1"]),
        on_host(&["ETCDCTL_ENDPOINTS=127.0.0.1:1"], &["status"]),
    ] {
        assert!(explicit.contains("No endpoint reachable"), "{explicit}");
    }
}

#[test]
fn no_key_is_ever_written_over() {
    let directory = tempfile::tempdir().expect("a directory");
    let pki = directory.path().join("a/pki");
    assert_eq!(certs(&pki, &OWNERS).code, Some(0));
    let before = files(&pki);
    assert_eq!(before.len(), 8, "{:?}", before.keys());
    for name in before.keys().filter(|name| name.ends_with(".key")) {
        let mode = fs::metadata(pki.join(name)).expect("it is there").permissions().mode() & 0o777;
        assert_eq!(mode, 0o600, "{name}");
    }
    // A second run changes nothing, and reports an error if the hosts differ.
    let again = certs(&pki, &OWNERS);
    assert!(
        again.code == Some(0) && again.stdout.matches("kept, valid until").count() == 3,
        "{again:?}"
    );
    let other = certs(&pki, &["--member=0=10.0.0.1"]);
    assert!(other.code == Some(1) && other.stderr.contains("--renew reissues it"), "{other:?}");
    assert_eq!(files(&pki), before);
    // Renewal changes only certificates, and not the CA's.
    assert_eq!(certs(&pki, &["--renew", "--days=7"]).code, Some(0));
    let renewed = files(&pki);
    for (name, content) in &before {
        let is_renewed = name.ends_with(".crt") && name != "ca.crt";
        assert_eq!(renewed[name] != *content, is_renewed, "{name}");
    }
    // A moved or lost key isn't regenerated.
    fs::rename(pki.join("ca.key"), directory.path().join("safe")).expect("it is there");
    let lacking = certs(&pki, &["--client=new"]);
    assert!(lacking.code == Some(1) && lacking.stderr.contains("--ca-key"), "{lacking:?}");
    let named = format!("--ca-key={}", directory.path().join("safe").display());
    assert_eq!(certs(&pki, &["--client=new", &named]).code, Some(0));
    fs::remove_file(pki.join("new.key")).expect("it is there");
    assert_eq!(certs(&pki, &["--client=new", "--renew", &named]).code, Some(1));
    assert!(!pki.join("new.key").exists());
}

/// A new CA has another name, so members would reject what it signs.
#[test]
fn a_ca_with_a_missing_certificate_is_not_regenerated() {
    let directory = tempfile::tempdir().expect("a directory");
    let (pki, other) = (directory.path().join("pki"), directory.path().join("other"));
    assert_eq!(certs(&pki, &OWNERS).code, Some(0));
    fs::rename(pki.join("ca.crt"), directory.path().join("ca.crt")).expect("it is there");
    let before = files(&pki);
    let named = format!("--ca-key={}", pki.join("ca.key").display());
    for refused in [certs(&pki, &["--client=new"]), certs(&other, &["--client=new", &named])] {
        assert!(
            refused.code == Some(1) && refused.stderr.contains("--trusted-ca-file"),
            "{refused:?}"
        );
    }
    assert_eq!(files(&pki), before);
    assert!(files(&other).is_empty());
    fs::copy(directory.path().join("ca.crt"), other.join("ca.crt")).expect("it copies");
    assert_eq!(certs(&other, &["--client=new", &named]).code, Some(0));
    // A run that was interrupted after the first key can be resumed.
    let begun = directory.path().join("begun");
    fs::create_dir(&begun).expect("it makes");
    fs::copy(pki.join("ca.key"), begun.join("ca.key")).expect("it copies");
    assert_eq!(certs(&begun, &["--client=new"]).code, Some(0));
}

/// An existing CA made with openssl can be used.
#[test]
fn a_ca_of_openssls_signs_too() {
    let directory = tempfile::tempdir().expect("a directory");
    let made = Command::new("openssl")
        .current_dir(directory.path())
        .args([
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-days",
            "30",
        ])
        .args(["-subj", "/C=DE/O=Example/CN=my CA", "-keyout", "ca.key", "-out", "ca.crt"])
        .output();
    if !made.is_ok_and(|made| made.status.success()) {
        return rusd_testkit::skipped("a CA of openssl's", "there is no openssl");
    }
    let signed = certs(directory.path(), &["--member=a=127.0.0.1"]);
    assert_eq!(signed.code, Some(0), "{signed:?}");
    let mut verify = Command::new("openssl");
    verify.current_dir(directory.path()).args(["verify", "-CAfile", "ca.crt", "member-a.crt"]);
    let verified = run(verify, TEST_TIMEOUT);
    assert_eq!(verified.code, Some(0), "{verified:?}");
}
