//! `rusd doctor` preflight checks, before a start and against running members. It must find the
//! faults and leave no files behind.

use crate::security::certificates::Authority;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::shim::Shim;
use rusd_testkit::{TEST_TIMEOUT, rusd, skipped, tool};
use serde_json::Value;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

/// The doctor's result for one member: exit code, and each finding with its check name.
struct Report {
    code: Option<i32>,
    findings: Vec<(String, Value)>,
}

impl Report {
    /// Checks a member with its start flags plus `more`. The last occurrence of a flag wins.
    fn of(cluster: &Cluster, member: usize, more: &[String]) -> Self {
        let start = cluster.command(member);
        let is_rusd = cluster.members[member].binary == rusd();
        let mut command =
            Command::new(if is_rusd { cluster.members[member].program() } else { rusd() });
        command
            .args(["doctor", "-w", "json"])
            .args(start.get_args())
            .args(more)
            .envs(cluster.members[member].environment.iter().cloned());
        Self::by(command)
    }

    fn by(command: Command) -> Self {
        let ended = run(command, TEST_TIMEOUT);
        let report: Value = serde_json::from_str(&ended.stdout)
            .unwrap_or_else(|error| panic!("{error}: {ended:?}"));
        let checks = report["checks"].as_array().expect("checks").iter();
        let of_check = |check: &Value| {
            let name = check["name"].as_str().expect("a name").to_owned();
            check["findings"]
                .as_array()
                .expect("findings")
                .iter()
                .map(|finding| (name.clone(), finding.clone()))
                .collect::<Vec<_>>()
        };
        let findings: Vec<_> = checks.flat_map(of_check).collect();
        assert_eq!(report["verdict"] == "wrong", ended.code == Some(1), "{report}");
        for (name, finding) in &findings {
            assert_eq!(
                finding["level"] == "ok",
                finding["next"].is_null(),
                "what isn't well needs a next step: {name} {finding}"
            );
        }
        Self { code: ended.code, findings }
    }

    /// The failed findings, except those that a slow machine can cause.
    fn wrong(&self) -> Vec<String> {
        let wrong = self.findings.iter().filter(|(name, finding)| {
            finding["level"] == "wrong" && !["disk", "space", "timing"].contains(&name.as_str())
        });
        wrong.map(|(name, finding)| format!("{name}: {finding}")).collect()
    }

    /// Panics unless this check has a warning or failure that contains all these fragments.
    fn expect(&self, name: &str, fragments: &[&str]) {
        let is_it =
            |finding: &Value| fragments.iter().all(|word| finding.to_string().contains(word));
        let found = self
            .findings
            .iter()
            .any(|(about, finding)| about == name && finding["level"] != "ok" && is_it(finding));
        assert!(found, "nothing about {name} with {fragments:?}: {:#?}", self.findings);
    }
}

#[tokio::test]
async fn a_valid_configuration_passes_and_nothing_is_changed() {
    let cluster = Cluster::prepare(1, &[]);
    let report = Report::of(&cluster, 0, &[]);
    assert_eq!(report.wrong(), Vec::<String>::new());
    assert_eq!(
        std::fs::read_dir(cluster.root()).expect("it lists").count(),
        0,
        "nothing may be left behind"
    );
}

/// The data dir alone suffices, because the running member supplies its flags.
#[tokio::test]
async fn running_members_pass_and_are_not_disturbed() {
    let mut cluster = Cluster::running(3, &[]).await;
    for more in [true, false] {
        let report = match more {
            true => Report::of(&cluster, 1, &[]),
            false => {
                let mut command = Command::new(rusd());
                command
                    .args(["doctor", "-w", "json", "--data-dir"])
                    .arg(&cluster.members[1].data_dir);
                Report::by(command)
            }
        };
        assert_eq!(report.wrong(), Vec::<String>::new());
        let reported = |name: &str, word: &str| {
            report
                .findings
                .iter()
                .any(|(about, finding)| about == name && finding.to_string().contains(word))
        };
        assert!(
            reported("ports", "served by the running member")
                && reported("others", "m0 and m2 respond"),
            "{:#?}",
            report.findings
        );
    }
    cluster.client(1).put("k", "v").await.expect("it still serves");
    assert!(cluster.terminate(1).await.success());
    assert_eq!(Report::of(&cluster, 1, &[]).wrong(), Vec::<String>::new());
}

#[tokio::test]
async fn flags_that_would_keep_a_member_from_starting_get_their_right_value() {
    let mut cluster = Cluster::running(3, &[]).await;
    let data_dir = |name: &str| format!("--data-dir={}", cluster.root().join(name).display());
    let (empty, own) = (data_dir("empty"), cluster.members[0].peer_url());
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = taken.local_addr().expect("it is bound").port();
    let other = cluster.members[1].peer_url();
    let cases: [(&[String], &str, &[&str]); 7] = [
        (
            &["--heartbeat-interval=900".into()],
            "flags",
            &["--election-timeout[1000ms] should be at least as 5 times"],
        ),
        (&["--data-dri=x".into()], "flags", &["--data-dir"]),
        (
            &["--heartbeat-interval=200".into(), "--election-timeout=2000".into()],
            "timing",
            &["--heartbeat-interval=100 --election-timeout=1000"],
        ),
        (
            &[format!("--listen-metrics-urls=http://127.0.0.1:{port}")],
            "ports",
            &["is in use by", "listen-metrics-urls"],
        ),
        (
            std::slice::from_ref(&empty),
            "cluster",
            &["has already been bootstrapped", "rusd replace"],
        ),
        (
            &[format!("--data-dir={}", cluster.members[1].data_dir.display())],
            "cluster",
            &["belongs to member", &own],
        ),
        (
            &[
                empty.clone(),
                "--initial-advertise-peer-urls=http://127.0.0.1:9".into(),
                format!("--initial-cluster=m0=http://127.0.0.1:9,x={other}"),
                "--initial-cluster-state=existing".into(),
            ],
            "cluster",
            &["member count is unequal", "the --initial-cluster that it prints"],
        ),
    ];
    for (flags, name, fragments) in cases {
        let report = Report::of(&cluster, 0, flags);
        assert_eq!(report.code, Some(1), "{flags:?}");
        report.expect(name, fragments);
    }
    cluster.client(0).put("k", "v").await.expect("it still serves");
    assert!(cluster.terminate(0).await.success());
}

#[tokio::test]
async fn certificates_are_verified_as_peers_would() {
    let mut cluster = Cluster::prepare(3, &[]);
    let authority = Authority::new(cluster.root());
    authority.sign("m");
    authority.sign_for("elsewhere", "elsewhere", &["elsewhere.test"]);
    let strangers = cluster.root().join("strangers");
    std::fs::create_dir(&strangers).expect("it is new");
    let stranger = Authority::new(&strangers);
    stranger.sign("m");
    let secure = |url: String| url.replacen("http:", "https:", 1);
    cluster.initial_cluster = secure(cluster.peers()).replace("=http:", "=https:");
    for member in &mut cluster.members {
        let peer = secure(member.peer_url());
        member.flags = vec![
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--peer-cert-file={}", authority.path("m.crt")),
            format!("--peer-key-file={}", authority.path("m.key")),
            format!("--peer-trusted-ca-file={}", authority.path("ca.crt")),
            "--peer-client-cert-auth".into(),
        ];
    }
    cluster.start_all();
    cluster.wait_all().await;
    assert_eq!(Report::of(&cluster, 0, &[]).wrong(), Vec::<String>::new());
    let pair = |authority: &Authority, certificate: &str, key: &str| {
        [
            format!("--peer-cert-file={}", authority.path(certificate)),
            format!("--peer-key-file={}", authority.path(key)),
        ]
    };
    let cases: [(&[String], &[&str]); 4] = [
        (&pair(&authority, "elsewhere.crt", "elsewhere.key"), &["subjectAltName=IP:127.0.0.1"]),
        (&pair(&authority, "m.crt", "elsewhere.key"), &["openssl pkey"]),
        (&pair(&stranger, "m.crt", "m.key"), &["--peer-trusted-ca-file has no CA"]),
        (&pair(&authority, "none.crt", "m.key"), &["none.crt", "ls -l"]),
    ];
    for (flags, fragments) in cases {
        Report::of(&cluster, 0, flags).expect("certificates", fragments);
    }
    let plain = cluster.members[0].peer_url();
    cluster.members[0].flags = vec![format!("--listen-peer-urls={plain}")];
    cluster.initial_cluster = cluster.peers();
    let empty = format!("--data-dir={}", cluster.root().join("empty").display());
    Report::of(&cluster, 0, &[empty])
        .expect("others", &["it uses TLS, but the URL has scheme http"]);
}

#[tokio::test]
async fn a_slow_disk_is_measured() {
    let mut cluster = Cluster::prepare(3, &[]);
    let shim = match Shim::new(&cluster.root().join("faults")) {
        Ok(shim) => shim,
        Err(error) => return skipped("the doctor on a slow disk", &error),
    };
    cluster.members[0].environment = shim.environment(cluster.root());
    shim.slow(Duration::from_millis(600));
    let report = Report::of(&cluster, 0, &[]);
    report.expect("disk", &["would lose leadership", "--election-timeout="]);
    assert_eq!(report.code, Some(1));
}

/// An operator migrating from etcd runs the doctor against the live etcd members, with their flags.
#[tokio::test]
async fn running_etcds_are_examined_and_left_alone() {
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.members.iter_mut().for_each(|member| member.binary = tool("etcd"));
    cluster.start_all();
    cluster.wait_all().await;
    let report = Report::of(&cluster, 1, &[]);
    report.expect("data", &["etcd is running on", "--rusd-take-over"]);
    report.expect("others", &["m0", "is an etcd", "docs/migration.md"]);
    for measured in ["disk", "clock"] {
        assert!(
            report.findings.iter().any(|(about, _)| about == measured),
            "{:#?}",
            report.findings
        );
    }
    cluster.client(1).put("k", "v").await.expect("it still serves");
}
