//! The `Overview` RPC, which gives the web UI (`/ui`) the state of all members.

use rusd::pb::etcdserverpb::AlarmRequest;
use rusd::pb::inspect::inspect_client::InspectClient;
use rusd::pb::inspect::{MemberState, OverviewRequest, OverviewResponse};
use rusd_testkit::client::{Client, channel};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{TEST_TIMEOUT, eventually};
use std::time::{Duration, Instant};

/// An unresponsive member may add a second. The rest is margin for a busy machine.
const MAX_LATENCY: Duration = Duration::from_secs(5);

async fn overview(cluster: &Cluster, member: usize) -> OverviewResponse {
    let mut client =
        InspectClient::new(channel(&cluster.members[member].client_url(), TEST_TIMEOUT));
    let begin = Instant::now();
    let answer = client.overview(OverviewRequest {}).await.expect("an answer").into_inner();
    assert!(begin.elapsed() < MAX_LATENCY, "it took {:?}", begin.elapsed());
    answer
}

fn of<'a>(overview: &'a OverviewResponse, name: &str) -> &'a MemberState {
    overview
        .members
        .iter()
        .find(|member| member.name == name)
        .unwrap_or_else(|| panic!("no {name} in {overview:?}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_member_reports_the_state_of_all() {
    let mut cluster = Cluster::running(3, &["--quota-backend-bytes=1000000000"]).await;
    let names: Vec<String> = cluster.members.iter().map(|member| member.name.clone()).collect();
    let client = cluster.client(0);
    let revision = client.put("k", vec![b'v'; 100_000]).await.expect("a put");
    let applied = client.status().await.expect("a status").raft_applied_index;
    for (asked, name) in names.iter().enumerate() {
        let seen = eventually("all members, with the put", || async {
            let seen = overview(&cluster, asked).await;
            let are_there = seen.members.iter().all(|member| {
                member.answers && member.applied_index >= applied && member.db_size > 100_000
            });
            (seen.members.len() == 3 && are_there).then_some(seen)
        })
        .await;
        assert_eq!(
            (seen.quota_bytes, seen.revision, &seen.alarms),
            (1_000_000_000, revision, &Vec::new())
        );
        assert_eq!(seen.member_id, of(&seen, name).id);
        assert!(seen.members.iter().any(|member| member.id == seen.leader_id), "{seen:?}");
        for (member, state) in
            cluster.members.iter().map(|member| (member, of(&seen, &member.name)))
        {
            assert_eq!(
                (&state.client_urls, &state.version[..]),
                (&vec![member.client_url()], env!("CARGO_PKG_VERSION"))
            );
            assert!(
                state.last_index >= state.applied_index
                    && state.db_in_use > 100_000
                    && !state.is_learner,
                "{state:?}"
            );
        }
    }
    // One member hangs and one is dead. The third still responds promptly.
    cluster.stop(1);
    cluster.kill(2);
    eventually("an overview with one member", || async {
        let seen = overview(&cluster, 0).await;
        let [hanging, dead] = [1, 2].map(|member| of(&seen, &names[member]));
        assert!(of(&seen, &names[0]).answers);
        (!hanging.answers
            && !dead.answers
            && hanging.version.is_empty()
            && dead.db_size == 0
            && seen.leader_id == 0)
            .then_some(())
    })
    .await;
    cluster.resume(1);
    cluster.start(2);
    cluster.wait_all().await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    let full = overview(&cluster, 0)
        .await
        .members
        .into_iter()
        .find(|member| member.name == names[1])
        .expect("it is there")
        .id;
    // Action 1 raises the alarm 1, which is NOSPACE.
    let alarm = AlarmRequest { action: 1, member_id: full, alarm: 1 };
    client.maintenance.clone().alarm(alarm).await.expect("it is raised");
    assert_eq!(overview(&cluster, 0).await.alarms, [format!("NOSPACE of member {}", names[1])]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_reports_the_faults_of_its_peers() {
    let mut cluster = Cluster::prepare(2, &["--rusd-backup-interval=1s", "--rusd-backup-by=all"]);
    let obstacle = cluster.root().join("file");
    std::fs::write(&obstacle, "").expect("the directory is writable");
    cluster.members[1].flags.push(format!("--rusd-backup-dir={}/backups", obstacle.display()));
    cluster.start_all();
    cluster.wait_all().await;
    let client = InspectClient::new(channel(&cluster.members[0].client_url(), TEST_TIMEOUT));
    let findings = eventually("the findings of `rusd status`", || async {
        let findings =
            client.clone().overview(OverviewRequest {}).await.ok()?.into_inner().findings;
        findings.iter().map(|one| &one.name).eq(["backup", "even_voters"]).then_some(findings)
    })
    .await;
    assert_eq!(findings[0].members, ["m1"]);
    assert_eq!([findings[0].is_critical, findings[1].is_critical], [true, false]);
}
