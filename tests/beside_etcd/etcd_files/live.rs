//! Live migration (`--rusd-take-over`): three members switch from etcd to rusd one at a time, while
//! clients write, watch and hold leases.

use crate::etcd_files::dataset::{etcd_cluster, fill, rng};
use crate::etcd_files::load::Load;
use rusd::pb::etcdserverpb::DefragmentRequest;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::Process;
use rusd_testkit::rusd;

pub const PREPARED: &str = "takeover ready: prepared to go on in the place of the etcd on this data dir: stop it now, \
     and don't start it again";

/// Starts the rusd of a member beside its etcd.
pub fn stand_by(cluster: &Cluster, member: usize) -> Process {
    let mut command = std::process::Command::new(rusd());
    // The same flags, and one more.
    command.args(cluster.command(member).get_args()).arg("--rusd-take-over");
    Process::spawn(command, &cluster.root().join(format!("rusd-{member}.log")))
}

async fn prepared(cluster: &Cluster, member: usize) -> Process {
    let mut process = stand_by(cluster, member);
    process.wait_line(PREPARED).await;
    process
}

/// With `with_kills`, every process is killed once in each step.
async fn migrate(with_kills: bool) {
    let mut cluster = etcd_cluster(3, &[]);
    cluster.start_all();
    cluster.wait_all().await;
    fill(&Client::new(&cluster.members[0].client_url()), 500, &mut rng()).await;
    let load = Load::start(&cluster).await;
    for member in 0..3 {
        load.wait_for_writes(50).await;
        if with_kills {
            // A rusd that exits while preparing leaves nothing that blocks a retry.
            drop(prepared(&cluster, member).await);
        }
        let process = prepared(&cluster, member).await;
        load.wait_for_writes(50).await;
        match with_kills {
            true => cluster.kill(member),
            false => drop(cluster.terminate(member).await),
        }
        cluster.members[member].binary = rusd();
        cluster.members[member].process = Some(process);
        if member > 0 {
            cluster.wait_ready(member).await;
        }
        if with_kills {
            let message = if member > 0 {
                "ready to serve client requests"
            } else {
                "took over the data of an etcd; the original is moved aside unchanged"
            };
            cluster.members[member].process().wait_line(message).await;
            cluster.kill(member);
            cluster.start(member);
        }
    }
    cluster.wait_all().await;
    load.wait_for_writes(50).await;
    let pause = load.end().await;
    println!("the longest pause between two writes was {pause} ms, harshly: {with_kills}");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_change_under_load() {
    migrate(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_change_though_everything_is_killed() {
    migrate(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_have_their_usual_name_at_once() {
    let mut cluster = etcd_cluster(1, &[]);
    cluster.start_all();
    cluster.wait_all().await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    fill(&client, 500, &mut rng()).await;
    let process = prepared(&cluster, 0).await;
    cluster.terminate(0).await;
    cluster.members[0].binary = rusd();
    cluster.members[0].process = Some(process);
    cluster.wait_ready(0).await;
    let data_dir = cluster.members[0].data_dir.clone();
    let (member, new) = (data_dir.join("member"), data_dir.join("member.new"));
    let current = || std::fs::read_to_string(member.join("CURRENT")).expect("the store is here");
    assert!(!new.exists());

    // Files that the open store creates and removes later show up there too.
    let before = current();
    client.maintenance.clone().defragment(DefragmentRequest {}).await.expect("a smaller file");
    assert_ne!(current(), before);
    client.put("after", "all").await.expect("it goes on");
    cluster.kill(0);

    // Both names, as left by a crash between the renames, or where open files can't be renamed.
    for keeps_etcd_out in [false, true] {
        std::fs::rename(&member, &new).expect("renamed");
        if keeps_etcd_out {
            std::fs::write(&member, "").expect("written");
        }
        cluster.start(0);
        cluster.wait_ready(0).await;
        assert_eq!(client.get("after").await.expect("an answer"), Some(b"all".to_vec()));
        assert!(member.is_dir() && !new.exists());
        cluster.kill(0);
    }
}

/// On such a port etcd only speaks HTTP/2 to clients that negotiate it in the TLS handshake.
#[tokio::test(flavor = "multi_thread")]
async fn an_etcd_is_read_over_tls_while_it_runs() {
    let mut cluster = etcd_cluster(1, &["--auto-tls"]);
    let url = cluster.members[0].client_url().replace("http:", "https:");
    cluster.members[0]
        .flags
        .extend([format!("--listen-client-urls={url}"), format!("--advertise-client-urls={url}")]);
    cluster.start_all();
    cluster.wait_all().await;
    prepared(&cluster, 0).await;
}
