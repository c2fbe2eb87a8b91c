//! Bootstrap through a discovery service (a registry in another cluster). Both registry and members
//! may be rusd or etcd.

use crate::boot::srv_discovery::{binaries, last_error};
use crate::security::certificates::Authority;
use rusd_testkit::cluster::{Cluster, Member};
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{self, TEST_TIMEOUT};
use std::path::Path;

const JOINED: &str = "discovery joined cluster successfully";
const ALREADY_USED: &str = "failed to bootstrap; discovery token was already used";

/// Starts a single-member registry with the expected size for `token`.
async fn registry(program: &Path, flags: &[&str], token: &str, size: &str) -> Cluster {
    let mut registry = Cluster::prepare(1, flags);
    registry.members[0].binary = program.into();
    registry.start_all();
    registry.wait_all().await;
    put(&registry, &format!("{token}/_config/size"), size);
    registry
}

fn put(registry: &Cluster, key: &str, value: &str) {
    assert_eq!(registry.etcdctl(&["put", &format!("/_etcd/registry/{key}"), value]).stdout, "OK\n");
}

fn discovery(registry: &Cluster, token: &str) -> Vec<String> {
    vec![
        format!("--discovery-token={token}"),
        format!("--discovery-endpoints=127.0.0.1:{}", registry.members[0].client_port),
    ]
}

/// The registry requires TLS and a password, and one of its endpoints is down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_find_each_other_in_a_registry() {
    for program in binaries() {
        let mut registry = Cluster::prepare(1, &["--bcrypt-cost=4"]);
        let authority = Authority::new(registry.root());
        authority.sign("keeper");
        let address = format!("127.0.0.1:{}", registry.members[0].client_port);
        registry.members[0].binary = program.clone();
        registry.members[0].flags.extend([
            format!("--listen-client-urls=http://{address},https://{address}"),
            format!("--cert-file={}", authority.path("keeper.crt")),
            format!("--key-file={}", authority.path("keeper.key")),
        ]);
        registry.start_all();
        registry.wait_all().await;
        put(&registry, "first/_config/size", "3");
        for arguments in [
            &["user", "add", "root:pw"][..],
            &["user", "grant-role", "root", "root"],
            &["auth", "enable"],
        ] {
            assert_eq!(registry.etcdctl(arguments).code, Some(0), "{arguments:?}");
        }

        let endpoints =
            format!("--discovery-endpoints=127.0.0.1:{},{address}", rusd_testkit::ports::free());
        let ca = format!("--discovery-cacert={}", authority.path("ca.crt"));
        let login =
            ["--discovery-user=root", "--discovery-password=pw", "--discovery-dial-timeout=30s"];
        let flags = [&["--discovery-token=first", &endpoints, &ca][..], &login].concat();
        let mut cluster = Cluster::prepare(3, &flags);
        let listed = std::mem::take(&mut cluster.initial_cluster);
        cluster.start_all();
        cluster.wait_all().await;

        // The result equals a static `--initial-cluster`.
        let urls = |member: &Member| (member.name.clone(), vec![member.peer_url()]);
        let founders: Vec<_> = cluster.members.iter().map(urls).collect();
        for (at, member) in cluster.members.iter().enumerate() {
            let header =
                cluster.client(at).status().await.expect("it serves").header.expect("always there");
            let expected =
                rusd::identity::StoredIdentity::of_new_cluster(&member.name, &founders, "first")
                    .expect("it is listed");
            assert_eq!(
                (header.member_id, header.cluster_id),
                (expected.member_id, expected.cluster_id)
            );
        }
        let entries = registry
            .etcdctl(&["--user=root:pw", "get", "--prefix", "/_etcd/registry/first/members/"])
            .stdout;
        let mut pairs: Vec<&str> = entries.lines().skip(1).step_by(2).collect();
        pairs.sort_unstable();
        assert_eq!(pairs.join(","), listed);

        // A fourth member is rejected, and a bootstrapped member never queries the registry again.
        let fourth = cluster.add(&flags);
        let ended = run(cluster.command(fourth), TEST_TIMEOUT);
        let full = "failed to join discovery cluster (discovery: cluster is full)";
        assert_eq!((ended.code, &ended.line(ALREADY_USED)["error"]), (Some(1), &full.into()));
        drop(registry);
        cluster.terminate(0).await;
        cluster.start(0);
        cluster.wait_ready(0).await;
    }
}

/// etcd and rusd can't form one cluster, but each reads the other's entry, in either order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_and_rusd_see_each_others_entries() {
    let [rusd, etcd] = &binaries()[..] else { return };
    let keeper = registry(rusd, &[], "ab", "2").await;
    put(&keeper, "ba/_config/size", "2");
    for (token, order) in [("ab", [rusd, etcd]), ("ba", [etcd, rusd])] {
        let mut both = Cluster::prepare(2, &[]);
        let expected = std::mem::take(&mut both.initial_cluster);
        for (member, program) in both.members.iter_mut().zip(order) {
            member.binary = program.clone();
            member.flags = discovery(&keeper, token);
        }
        both.start(0);
        both.members[0].process().wait_line("waiting for peers from discovery service").await;
        both.start(1);
        for member in &mut both.members {
            assert_eq!(
                member.process().wait_line(JOINED).await["cluster"],
                expected.as_str(),
                "{}",
                member.binary.display()
            );
        }
    }
}

/// Runs a member that is expected to exit.
fn refused(program: &Path, flags: &[String]) -> RunOutput {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.initial_cluster = String::new();
    cluster.members[0].binary = program.into();
    cluster.members[0].flags = flags.to_vec();
    run(cluster.command(0), TEST_TIMEOUT)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registry_faults_give_etcds_errors() {
    let keeper = registry(&rusd_testkit::rusd(), &[], "bad", "x").await;
    for (number, program) in binaries().into_iter().enumerate() {
        let url = format!("url{number}");
        put(&keeper, &format!("{url}/_config/size"), "2");
        put(&keeper, &format!("{url}/members/1"), "a=nowhere");
        for (token, more, error) in [
            ("none", "--name=x", "discovery: size key not found"),
            ("bad", "--name=x", "discovery: size key is bad"),
            (&url, "--name=x", "discovery: invalid peer URL"),
            (
                "bad",
                "--discovery-cert=x",
                "KeyFile and CertFile must both be present[key: , cert: x]",
            ),
            ("bad", "--discovery-cacert=/nowhere", "open /nowhere: no such file or directory"),
        ] {
            let ended = refused(&program, &[discovery(&keeper, token), vec![more.into()]].concat());
            let expected = format!("failed to join discovery cluster ({error})");
            assert_eq!(
                (ended.code, &ended.line(ALREADY_USED)["error"]),
                (Some(1), &expected.into()),
                "{}",
                program.display()
            );
        }
        let ended = refused(
            &program,
            &[discovery(&keeper, "bad"), vec!["--initial-cluster-state=existing".into()]].concat(),
        );
        assert_eq!(ended.code, Some(1));
        assert_eq!(
            last_error(&ended),
            "discovery URL should not be set when joining existing initial cluster"
        );
    }
}

/// An etcd panics here.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_the_same_name_are_refused() {
    let keeper = registry(&rusd_testkit::rusd(), &[], "same", "2").await;
    let mut cluster = Cluster::prepare(2, &["--name=same"]);
    cluster.initial_cluster = String::new();
    for member in 0..2 {
        cluster.members[member].flags.extend(discovery(&keeper, "same"));
        cluster.start(member);
    }
    for member in &mut cluster.members {
        let process = member.process();
        assert_eq!(process.wait().await.code(), Some(1));
        let line = process.line("discovery failed").expect("it says why");
        assert!(
            line["error"]
                .as_str()
                .is_some_and(|error| error.contains("has the name \"same\" more than once")),
            "{line}"
        );
    }
    // With unique names and a new token, as the message advises, discovery succeeds.
    put(&keeper, "own/_config/size", "2");
    for member in 0..2 {
        cluster.kill(member);
        cluster.members[member].flags = discovery(&keeper, "own");
    }
    cluster.start_all();
    cluster.wait_all().await;
}
