//! End-to-end tests of `rusd status` against three-member clusters of rusd and of etcd, as members
//! fail one by one.

mod cluster;

use cluster::Cluster;
use rusd_testkit::{find_tool, rusd, skipped};
use serde_json::Value;
use std::path::Path;

#[test]
fn reports_faults_of_a_rusd_cluster() {
    scenario(&rusd(), "rusd");
}

#[test]
fn reports_faults_of_an_etcd_cluster() {
    match find_tool("etcd") {
        Some(server) => scenario(&server, "etcd"),
        None => skipped("rusd status beside a real etcd", "tools/bin/etcd is missing"),
    }
}

fn names(report: &Value) -> Vec<&str> {
    report["findings"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|finding| finding["name"].as_str())
        .collect()
}

fn member<'a>(report: &'a Value, name: &str) -> &'a Value {
    let members = report["members"].as_array().expect("a list");
    members
        .iter()
        .find(|member| member["name"] == name)
        .unwrap_or_else(|| panic!("{name} isn't there: {report}"))
}

fn scenario(server: &Path, program: &str) {
    let mut cluster = Cluster::start(server);
    // etcd may serve before all members have published their names.
    let is_named = |report: &Value| {
        let members = report["members"].as_array().into_iter().flatten();
        members.filter(|member| ["a", "b", "c"].iter().any(|name| member["name"] == *name)).count()
            == 3
    };
    let healthy =
        cluster.until("a healthy cluster", |report| report["is_well"] == true && is_named(report));
    assert_eq!(healthy["members"].as_array().map(Vec::len), Some(3));
    let leaders =
        ["a", "b", "c"].iter().filter(|name| member(&healthy, name)["role"] == "leader").count();
    assert_eq!(leaders, 1);
    for name in ["a", "b", "c"] {
        let member = member(&healthy, name);
        assert_eq!(
            (member["program"].as_str(), member["behind_entries"].as_u64()),
            (Some(program), Some(0)),
            "{member}"
        );
        assert!(member["hash"]["hash"].is_u64() && member["quota_bytes"].is_u64(), "{member}");
        assert_eq!(member["disk_free_bytes"].is_u64(), program == "rusd", "{member}");
    }
    cluster.expect_output(&[], 0, "All is well.");

    // Run the suggested command verbatim.
    cluster.ctl(&["member", "add", "d", "--peer-urls=http://127.0.0.1:1", "--learner"]);
    let added =
        cluster.until("a member that never ran", |report| names(report) == ["member_unstarted"]);
    let next = added["findings"][0]["next"][0]["command"].as_str().expect("a command").to_owned();
    assert!(
        next.starts_with("rusd ctl --endpoints=") && next.contains(" member remove "),
        "{next}"
    );
    cluster.run_suggested(&next);
    cluster.until("recovery after the suggested command", |report| report["is_well"] == true);

    cluster.members.kill(2);
    let down = cluster.until("a dead member", |report| {
        report["has_majority"] == true && names(report) == ["member_down"]
    });
    assert_eq!(
        (&down["findings"][0]["members"][0], &member(&down, "c")["role"]),
        (&"c".into(), &"down".into())
    );
    assert!(
        member(&down, "c")["error"].as_str().is_some_and(|why| why.contains("refused")),
        "{down}"
    );

    cluster.members.stop(1);
    let lost = cluster.until("quorum loss", |report| {
        names(report) == ["no_majority", "member_down", "member_down"]
    });
    assert!(
        member(&lost, "b")["error"].as_str().is_some_and(|why| why.contains("no response within")),
        "{lost}"
    );
    let text = cluster.expect_output(&[], 1, "Quorum lost: 1 of 3 voters reachable, 2 needed");
    assert!(
        text.lines()
            .filter(|line| !line.starts_with("    "))
            .all(|line| line.chars().count() <= 80),
        "{text}"
    );
}

#[test]
fn authentication_is_required() {
    let server = rusd();
    let cluster = Cluster::start(&server);
    cluster.until("a healthy cluster", |report| report["is_well"] == true);
    for args in
        ["user add root:secret", "user grant-role root root", "user add app:other", "auth enable"]
    {
        cluster.ctl(&args.split(' ').collect::<Vec<_>>());
    }
    cluster.expect_output(&[], 2, "user name is empty; set --user=NAME");
    cluster.expect_output(&["--user=root:wrong"], 2, "authentication failed");
    let text = cluster.expect_output(&["--user=root:secret"], 0, "All is well.");
    assert!(!text.contains("Note:"), "{text}");
    // Only root may compare KV hashes; other users get a note.
    let note = "Note: KV hashes not compared on all members: etcdserver: permission denied.";
    cluster.expect_output(&["--user=app:other"], 0, note);
}

#[test]
fn usage_errors_are_explained() {
    let server = rusd();
    let run = |args: &[&str]| cluster::run(&server, args);
    for (args, code, expected) in [
        (&["--endpoint=x"][..], 2, "unknown flag: --endpoint"),
        (&["127.0.0.1:2379"], 2, "use --endpoints=127.0.0.1:2379"),
        (&["-w", "protobuf"], 2, "-w json"),
        (&["--cacert=/nowhere"], 128, "/nowhere"),
        (&["--endpoints=127.0.0.1:1"], 1, "No endpoint reachable: connection refused."),
        (&["--help"], 0, "learner_ready"),
    ] {
        let (found, text) = run(args);
        assert!(found == code && text.contains(expected), "{args:?}: {found}: {text}");
    }
}
