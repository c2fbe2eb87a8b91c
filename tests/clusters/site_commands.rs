//! The commands of a second site, and the advice of `rusd status`, which the tests follow.

use crate::standbys::{expect, read, replicate, sites, try_at};
use rusd_testkit::client::http_request;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{QUICK, id_of, members, newcomer, retry, start_joining};
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, eventually, ports, rusd};
use serde_json::{Value, json};
use std::process::Command;

const ROOT: &str = "--user=root:secret";

fn urls(cluster: &Cluster, members: &[usize]) -> String {
    Vec::from_iter(members.iter().map(|member| cluster.members[*member].client_url())).join(",")
}

fn items<'a>(report: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> {
    report[list].as_array().into_iter().flatten()
}

/// Repeats `rusd status` until `pick` finds something in its report.
async fn status<T>(urls: &str, flags: &str, pick: impl Fn(&Value) -> Option<T>) -> T {
    eventually("a report", || async {
        let done = try_at(urls, format!("status -wjson {flags}").trim());
        println!("{}{}", done.stdout.rsplit("\"findings\"").next()?, done.stderr);
        pick(&serde_json::from_str(&done.stdout).ok()?)
    })
    .await
}

/// The host and the command of each step of a finding, once it has any.
async fn advice(urls: &str, flags: &str, name: &str) -> Vec<(String, String)> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    status(urls, flags, |report| {
        let finding = items(report, "findings").find(|finding| finding["name"] == name)?;
        let steps = items(finding, "next").map(|step| (text(&step["on"]), text(&step["command"])));
        Some(Vec::from_iter(steps)).filter(|steps| !steps.is_empty())
    })
    .await
}

async fn wait_well(urls: &str) {
    status(urls, "", |report| (report["is_well"] == true).then_some(())).await;
}

/// Runs a suggested command in a shell whose variable names no member at all.
#[track_caller]
fn follow(line: &str) {
    let mut shell = Command::new("sh");
    shell.args(["-c", &line.replacen("rusd", "\"$0\"", 1)]).arg(rusd());
    shell.env("ETCDCTL_ENDPOINTS", "http://127.0.0.1:1");
    let done = run(shell, TEST_TIMEOUT);
    assert_eq!(done.code, Some(0), "{line}: {done:#?}");
}

async fn call(cluster: &Cluster, member: usize, method: &str, request: Value) -> Value {
    let (url, path) = (cluster.members[member].client_url(), format!("/v3/rusd/sites/{method}"));
    eventually(method, || async {
        let (code, body) = http_request(&url, "POST", &path, &request.to_string()).await?;
        serde_json::from_str(&body).ok().filter(|_| code == 200)
    })
    .await
}

async fn ids(cluster: &Cluster, members: &[usize]) -> Vec<String> {
    let mut ids = Vec::new();
    for member in members {
        ids.push(id_of(cluster, 0, *member).await);
    }
    ids.sort_unstable();
    ids.iter().map(u64::to_string).collect()
}

/// The first step of a promotion, as a command leaves it that is interrupted.
async fn leave(cluster: &Cluster, member: usize, ids: &[String]) {
    let old = call(cluster, member, "describe", json!({})).await["incarnation"].clone();
    let request = json!({"ids": ids, "old_incarnation": old, "new_incarnation": "7"});
    call(cluster, member, "leave", request).await;
}

/// Three voters and the standby `m3`.
async fn three_and_one() -> Cluster {
    let flags = [&QUICK[..], &["--bcrypt-cost=4"]].concat();
    let mut cluster = Cluster::running(3, &flags).await;
    newcomer(&mut cluster, &flags);
    let url = cluster.members[3].peer_url();
    expect(&cluster, 0, &format!("add m3 --standby --wait=false --peer-urls={url}"), 0, "Added");
    start_joining(&mut cluster, 3, &[0, 1, 2]);
    replicate(&cluster, "first", 1..=3).await;
    cluster
}

/// Leaves `ahead` with a write that `behind` lacks, both with passwords, and loses `m0` and `m1`.
async fn outage(ahead: usize, behind: usize) -> Cluster {
    let mut cluster = three_and_one().await;
    let succeed = async |cluster: &Cluster, member: usize, line: &str, part: &str| {
        eventually(line, || async {
            let done = try_at(&urls(cluster, &[member]), &format!("ctl {line}"));
            (done.code == Some(0) && done.stdout.contains(part)).then_some(())
        })
        .await;
    };
    expect(&cluster, 0, "ctl user add root:secret", 0, "");
    expect(&cluster, 0, "ctl auth enable", 0, "");
    succeed(&cluster, behind, &format!("get k {ROOT}"), "first").await;
    cluster.terminate(behind).await;
    succeed(&cluster, 0, &format!("put k newest {ROOT}"), "OK").await;
    succeed(&cluster, ahead, &format!("get k {ROOT}"), "newest").await;
    let leads = cluster.metric(ahead, "etcd_server_is_leader").await == Some(1.0);
    cluster.kill(0);
    cluster.kill(1);
    // A leader would pass its log on, even without a quorum.
    if leads {
        cluster.kill(ahead);
        cluster.start(ahead);
    }
    cluster.start(behind);
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_that_is_ahead_of_a_restarted_voter_is_promoted() {
    let cluster = outage(3, 2).await;
    // The voter serves no gRPC, and is the only endpoint.
    let steps = advice(&urls(&cluster, &[2]), ROOT, "no_majority").await;
    let promote = format!("rusd promote --endpoints={} --user=root", urls(&cluster, &[3]));
    assert_eq!(steps, [(String::new(), promote.clone())]);
    expect(&cluster, 2, &format!("replace m0 {ROOT}"), 1, &promote);
    expect(&cluster, 3, &format!("promote --dry-run {ROOT}"), 0, "The standbys have as much");
    follow(&format!("{promote}:secret --yes"));
    expect(&cluster, 3, &format!("ctl get k {ROOT}"), 0, "newest");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_is_ahead_of_the_standby_is_forced() {
    let mut cluster = outage(2, 3).await;
    let force = [("m2".to_owned(), "rusd FLAGS --force-new-cluster".to_owned())];
    for endpoint in [3, 2] {
        assert_eq!(advice(&urls(&cluster, &[endpoint]), ROOT, "no_majority").await, force);
    }
    cluster.terminate(2).await;
    cluster.members[2].flags.push("--force-new-cluster".into());
    cluster.start(2);
    cluster.wait_ready(2).await;
    expect(&cluster, 2, &format!("ctl get k {ROOT}"), 0, "newest");
    // The standby exits, and must not come back as a voter.
    cluster.members[3].process().wait().await;
    let mut doctor = Command::new(rusd());
    doctor.args(["doctor", "-w", "json", "--data-dir"]).arg(&cluster.members[3].data_dir);
    for said in [run(doctor, TEST_TIMEOUT).stdout, cluster.log(3)] {
        assert!(said.contains("rusd rejoin --standby"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_with_a_password_ends() {
    let mut cluster = sites(3, &["--bcrypt-cost=4"], &[]).await;
    expect(&cluster, 0, "ctl user add root:secret", 0, "");
    expect(&cluster, 0, "ctl auth enable", 0, "");
    for member in 1..=3 {
        expect(&cluster, member, &format!("ctl get k {ROOT}"), 0, "first");
    }
    expect(&cluster, 1, &format!("promote --dry-run {ROOT}"), 1, "a quorum of the voters responds");
    cluster.kill(0);
    expect(&cluster, 1, &format!("promote --yes --without=m4 {ROOT}"), 1, "no standby \"m4\"");
    let change = "Voters now: m0. Voters afterwards: m1, m2, m3.";
    // No login is that quick, but it gets as long as any other request.
    expect(&cluster, 1, &format!("promote --yes --dial-timeout=1us {ROOT}"), 0, change);
    for member in 1..=3 {
        expect(&cluster, member, &format!("promote {ROOT}"), 0, "m3 is a voter");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_a_promotion_wherever_it_was_interrupted() {
    let mut cluster = sites(3, &[], &[]).await;
    let (ids, second) = (ids(&cluster, &[1, 2, 3]).await, urls(&cluster, &[1, 2, 3]));
    cluster.kill(0);
    leave(&cluster, 1, &ids).await;
    let promote = [(String::new(), format!("rusd promote --endpoints={second}"))];
    for (endpoint, finding) in [(1, "promotion_unfinished"), (2, "no_majority")] {
        assert_eq!(advice(&urls(&cluster, &[endpoint]), "", finding).await, promote);
    }
    leave(&cluster, 2, &ids).await;
    leave(&cluster, 3, &ids).await;
    let mut ballots = Vec::new();
    for member in 1..=3 {
        ballots.push(call(&cluster, member, "describe", json!({})).await["ballot"].clone());
    }
    ballots.sort_by_key(|ballot| ids.iter().position(|id| ballot["member_id"] == *id));
    let mut first = None;
    for member in 1..=3 {
        let request = json!({"ballots": ballots, "bump_revision": "1000"});
        let begun = call(&cluster, member, "begin", request).await;
        first = first.or(begun.get("last_revision").map(|_| member));
    }
    let first = first.expect("one has begun");
    let lost = first % 3 + 1;
    retry("a put", || async { cluster.client(first).put("k", "new").await }).await;
    cluster.kill(lost);
    expect(&cluster, first, "promote --yes", 1, &format!("add --without=m{lost}"));
    let voters = async || members(&cluster.client(first)).await.expect("a list");
    assert_eq!(voters().await.iter().filter(|it| !it.is_learner).count(), 1, "nothing changed");
    let steps = advice(&second, "", "promotion_unfinished").await;
    follow(&steps[0].1);
    assert_eq!(voters().await.iter().filter(|it| !it.is_learner).count(), 2);
    let report = try_at(&second, "status").stdout;
    assert!(report.contains("leader") && !report.contains("Unfinished"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_that_has_left_voters_which_serve_again_is_told_to_rejoin() {
    let mut cluster = sites(1, &[], &[]).await;
    let ids = ids(&cluster, &[1]).await;
    cluster.stop(0);
    leave(&cluster, 1, &ids).await;
    cluster.resume(0);
    replicate(&cluster, "later", []).await;
    let steps = advice(&urls(&cluster, &[1]), "", "must_rejoin").await;
    assert_eq!(steps, advice(&urls(&cluster, &[0]), "", "must_rejoin").await);
    assert!(steps.iter().all(|(on, _)| on == "m1"), "{steps:?}");
    expect(&cluster, 1, "add x --standby --peer-urls=http://127.0.0.1:1", 1, "has left its voters");
    cluster.terminate(1).await;
    follow(&steps[1].1.replace("DIR", &cluster.members[1].data_dir.display().to_string()));
    cluster.start(1);
    assert_eq!(read(&cluster, 1).await, b"later");
    wait_well(&urls(&cluster, &[0, 1])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_split_brain_each_command_stays_with_its_endpoints() {
    let mut cluster = sites(1, &[], &[]).await;
    cluster.stop(0);
    eventually("the promotion", || async {
        (try_at(&urls(&cluster, &[1]), "promote --yes").code == Some(0)).then_some(())
    })
    .await;
    cluster.resume(0);
    replicate(&cluster, "old site", []).await;
    let roles = status(&urls(&cluster, &[0]), "", |report| {
        let conflict = items(report, "findings").find(|it| it["name"] == "history_conflict")?;
        assert!(conflict["text"].as_str()?.contains("m0 has revision 3"), "{conflict}");
        Some(Vec::from_iter(items(report, "members").map(|it| it["role"].clone())))
    })
    .await;
    assert_eq!(roles, ["leader", "left"]);
    expect(&cluster, 0, "top --once --interval=200ms", 0, "another incarnation");
    expect(&cluster, 0, "replace m1 --wait=false", 1, "m1 is still running");
    let add = "add x --standby --wait=false --peer-urls=http://127.0.0.1:1";
    let refused = try_at(&urls(&cluster, &[0, 1]), add);
    assert!(refused.stderr.contains("different clusters"), "{refused:#?}");
    expect(&cluster, 0, add, 0, "Added");
    assert_eq!(members(&cluster.client(1)).await.expect("a list").len(), 1);
    cluster.terminate(0).await;
    let note = status(&urls(&cluster, &[0, 1]), "", |report| {
        (report["is_well"] == true).then(|| report["notes"].to_string())
    })
    .await;
    assert!(note.contains("rusd rejoin --standby"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_switch_asks_before_it_mixes_the_sites_and_is_reported_until_it_is_finished() {
    let mut cluster = sites(3, &[], &[]).await;
    let all = urls(&cluster, &[0, 1, 2, 3]);
    expect(&cluster, 0, "switch m0,m1 m2,m3 --allow-fewer-voters", 1, "in both sites");
    expect(&cluster, 0, "switch m1 m2 m3", 1, "add --yes");
    cluster.stop(3);
    expect(&cluster, 0, "switch m1 m2 m3 --yes", 1, "m3 is not healthy");
    cluster.resume(3);
    let listed = members(&cluster.client(0)).await.expect("a list");
    assert_eq!(listed.iter().filter(|it| !it.is_learner).count(), 1, "nothing changed");
    wait_well(&all).await;
    expect(
        &cluster,
        0,
        "switch m1 m2 m3 --yes",
        0,
        "Voters now: m0. Voters afterwards: m1, m2, m3.",
    );
    wait_well(&all).await;

    // This is how the same switch looks after its second step, and after a power cut.
    for (member, is_standby) in [(0, false), (3, true)] {
        let id = ids(&cluster, &[member]).await.remove(0);
        call(&cluster, 1, "set-role", json!({"id": id, "is_standby": is_standby})).await;
    }
    (0..4).for_each(|member| cluster.kill(member));
    cluster.start_all();
    let finish = [(String::new(), format!("rusd switch m1 m2 m3 --yes --endpoints={all}"))];
    status(&all, "", |report| (items(report, "findings").count() == 1).then_some(())).await;
    assert_eq!(advice(&all, "", "switch_unfinished").await, finish);
    follow(&finish[0].1.replace(" --yes", ""));
    wait_well(&all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_refuses_has_changed_nothing() {
    let mut cluster = Cluster::running(5, &QUICK).await;
    expect(&cluster, 0, "switch m0 --allow-fewer-voters", 0, "m4 is now a standby");
    cluster.terminate(4).await;
    let rejoin = format!("rejoin --standby --data-dir={}", cluster.members[4].data_dir.display());
    let before = members(&cluster.client(0)).await.expect("a list");
    expect(&cluster, 0, &rejoin, 1, "three standbys");
    assert_eq!(members(&cluster.client(0)).await.expect("a list"), before);

    expect(&cluster, 0, &format!("ctl member remove {:x}", id_of(&cluster, 0, 3).await), 0, "");
    let before = members(&cluster.client(0)).await.expect("a list");
    let client_url = cluster.members[1].client_url();
    for (line, code, part) in [
        ("add d,e,f --peer-urls=http://127.0.0.1:1", 2, "one member at a time"),
        ("add d --peer-urls=http://0.0.0.0:1", 1, "others cannot connect"),
        (&format!("add d --peer-urls={client_url}"), 1, "a client URL of m1"),
        ("replace m4 --peer-urls=http://127.0.0.1:port", 1, "port"),
        ("replace m4 --also-down=m9", 1, "no member \"m9\""),
    ] {
        expect(&cluster, 0, &format!("{line} --wait=false"), code, part);
    }
    assert_eq!(members(&cluster.client(0)).await.expect("a list"), before);
    // A standby forwards no removal, so the command must find the voter.
    expect(&cluster, 1, "replace m4 --wait-timeout=1ms", 1, "To go on waiting: `rusd add m4 ");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_that_has_published_no_client_url_is_recognized() {
    let mut cluster = Cluster::prepare(3, &QUICK);
    cluster.start(0);
    cluster.start(1);
    replicate(&cluster, "two of three", [1]).await;
    cluster.terminate(0).await;
    cluster.kill(1);
    cluster.start(0);
    cluster.start(2);
    status(&urls(&cluster, &[0, 2]), "", |report| {
        let found = items(report, "members").map(|it| json!([it["name"], it["role"]]));
        let expected = [json!(["m0", "unready"]), json!(["m1", "down"]), json!(["m2", "unready"])];
        found.eq(expected).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pending_voter_does_not_count_for_the_quorum() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    expect(&cluster, 0, "add m3 --wait=false --peer-urls=http://127.0.0.1:1", 0, "Added");
    replicate(&cluster, "added", [2]).await;
    cluster.kill(0);
    cluster.kill(1);
    status(&urls(&cluster, &[2]), "", |report| {
        report["findings"][0]["text"].as_str()?.contains("1 of 3 voters").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_the_endpoint() {
    let cluster = Cluster::running(1, &["--bcrypt-cost=4"]).await;
    expect(&cluster, 0, "ctl user add root:secret", 0, "");
    expect(&cluster, 0, "ctl auth enable", 0, "");
    let closed = format!("http://127.0.0.1:{}", ports::free());
    let lines = "status|top --once|limit list|history k|compare|accept-majority m0|promote|\
        switch m0|replace m0|add d --peer-urls=http://127.0.0.1:1|undo k --to-revision=1";
    for (url, flags) in
        [(urls(&cluster, &[0]), "--user=root:wrong"), (closed, "--command-timeout=200ms")]
    {
        for line in lines.split('|') {
            let done = try_at(&url, &format!("{line} {flags}"));
            let said = format!("{}{}", done.stdout, done.stderr);
            // A suggested command repeats the endpoints, but does not say which has failed.
            let said = said.replace(&format!("--endpoints={url}"), "");
            assert!(done.code != Some(0) && said.contains(&url[7..]), "{line}: {done:#?}");
        }
    }
}

/// `client.env` sets the endpoints and the TLS files. etcdctl's flags conflict with its variables,
/// and an example's own files would replace the right ones.
#[test]
fn no_example_conflicts_with_the_variables_of_a_bundle() {
    let reference = include_str!("../../docs/reference.md");
    for line in reference.lines().map(str::trim).filter(|line| line.starts_with("rusd ")) {
        let names_files = [" --cacert=", " --cert=", " --key="].iter().any(|it| line.contains(it));
        assert!(!names_files && !line.starts_with("rusd ctl --endpoints"), "{line}");
    }
}
