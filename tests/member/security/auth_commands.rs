//! Runs a sequence of `etcdctl` auth commands against rusd and etcd: the output must be identical.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::{find_tool, skipped};

/// The arguments of `etcdctl`. `@alice:pw` stands for `--user alice:pw`.
const COMMANDS: &[&str] = &[
    "auth status",
    "auth enable",
    "user add root:secret",
    "user add alice:pw",
    "user add alice:again",
    "user add robot --no-password",
    "user add :pw",
    "role add reader",
    "role add reader",
    "role grant-permission reader read foo/ --prefix",
    "role grant-permission reader readwrite bar",
    "role grant-permission reader read z a",
    "role grant-permission ghost read a",
    "role get reader",
    "role get root",
    "user grant-role alice reader",
    "user grant-role alice ghost",
    "user grant-role ghost reader",
    "user get alice --detail",
    "user list",
    "role list",
    "auth enable",
    "auth status",
    "put bar 1",
    "get bar",
    "member list",
    "lease grant 60",
    "@alice:pw put bar 2",
    "@alice:pw put foo/a 2",
    "@root:secret put foo/a 3",
    "@alice:pw get foo/ --prefix",
    "@alice:pw get foo/ --prefix --keys-only",
    "@alice:pw get foo",
    "@alice:pw get f --from-key",
    "@alice:pw del bar --prev-kv",
    "@alice:pw del foo/a",
    "@alice:wrong get bar",
    "@ghost:pw get bar",
    "@robot:x get bar",
    "@alice:pw user list",
    "@alice:pw user get alice",
    "@alice:pw user get root",
    "@alice:pw role get reader",
    "@alice:pw role list",
    "@alice:pw compact 1",
    "@alice:pw alarm disarm",
    "@alice:pw member remove 1",
    "@root:secret role revoke-permission reader foo/ --prefix",
    "@root:secret role revoke-permission reader nothing",
    "@alice:pw get foo/a",
    "@root:secret user revoke-role alice reader",
    "@root:secret user revoke-role alice reader",
    "@alice:pw put bar 3",
    "@root:secret user grant-role alice root",
    "@alice:pw put anything 3",
    "@alice:pw user delete root",
    "@alice:pw role delete root",
    "@alice:pw user revoke-role root root",
    "@root:secret user delete alice",
    "@alice:pw get bar",
    "@root:secret role delete reader",
    "@root:secret auth disable",
    "get anything",
    "@alice:old-clients-send-tokens-still get anything",
    "auth status",
];

fn transcript(cluster: &Cluster) -> Vec<String> {
    let answer = |line: &&str| {
        let arguments = line.split(' ').flat_map(|word| match word.strip_prefix('@') {
            Some(user) => vec!["--user", user],
            None => vec![word],
        });
        let ended = cluster.etcdctl(&arguments.collect::<Vec<_>>());
        // The client's own log lines contain addresses and times.
        let errors: Vec<&str> =
            ended.stderr.lines().filter(|line| !line.starts_with('{')).collect();
        format!("{line}\n{}{}", ended.stdout, errors.join("\n"))
    };
    COMMANDS.iter().map(answer).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_roles_are_managed_as_with_etcd() {
    let one = transcript(&Cluster::running(1, &["--bcrypt-cost=4"]).await);
    let three = transcript(&Cluster::running(3, &["--bcrypt-cost=4"]).await);
    for (one, three) in one.iter().zip(&three) {
        assert_eq!(one, three, "a cluster of three says otherwise");
    }
    let Some(binary) = find_tool("etcd") else {
        return skipped("the same of etcd itself", "tools/bin/etcd is missing");
    };
    let mut etcd = Cluster::prepare(1, &["--bcrypt-cost=4"]);
    etcd.members[0].binary = binary;
    etcd.start_all();
    etcd.wait_all().await;
    for (theirs, ours) in transcript(&etcd).iter().zip(&one) {
        assert_eq!(theirs, ours, "etcd says otherwise");
    }
}
