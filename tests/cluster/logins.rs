//! Authentication during a leader change must succeed: etcd's clients log in once, at startup, and
//! give up on failure.

use crate::cluster::metrics::value;
use crate::cluster::operator::QUICK;
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::eventually;
use rusd::pb::etcdserverpb::AuthenticateRequest;

/// The leader by its metrics, which need no token.
async fn leader(cluster: &Cluster) -> usize {
    eventually("one leader", || async {
        let mut leaders = Vec::new();
        for member in 0..cluster.len() {
            if value(cluster, member, "etcd_server_is_leader").await? == 1.0 {
                leaders.push(member);
            }
        }
        (leaders.len() == 1).then(|| leaders[0])
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_outlives_a_leader() {
    let mut cluster = Cluster::running(3, &[&QUICK[..], &["--bcrypt-cost=4"]].concat()).await;
    for args in ["user add root:pw", "user grant-role root root", "auth enable"] {
        let ended = cluster.etcdctl(&args.split(' ').collect::<Vec<_>>());
        assert_eq!(ended.code, Some(0), "{args}: {}", ended.stderr);
    }
    // The first leader hangs, which gives the slowest failover.
    for is_silent in [true, false] {
        let leader = leader(&cluster).await;
        let others = (0..3).filter(|member| *member != leader);
        let clients: Vec<Client> = others
            .map(|member| Client::long_timeout(&cluster.members[member].client_url()))
            .collect();
        if is_silent {
            cluster.stop(leader);
        } else {
            cluster.kill(leader);
        }
        let request = || AuthenticateRequest { name: "root".into(), password: "pw".into() };
        let logins = clients
            .iter()
            .map(|client| async { client.auth.clone().authenticate(request()).await });
        for login in futures::future::join_all(logins).await {
            login.expect("a token");
        }
        if is_silent {
            cluster.resume(leader);
        }
    }
}
