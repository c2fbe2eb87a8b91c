//! Shows that a write survives the loss of the leader: `cargo run --example failover`.

use rusd::Cluster;
use rusd::pb::etcdserverpb::kv_client::KvClient;
use rusd::pb::etcdserverpb::{PutRequest, RangeRequest};
use tonic::transport::Endpoint;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut cluster = Cluster::start(3).await?;
    let leader = cluster.leader().await?;
    let follower_url = cluster.client_urls().remove((leader + 1) % 3);
    let mut kv = KvClient::new(Endpoint::from_shared(follower_url)?.connect().await?);
    kv.put(PutRequest { key: "greeting".into(), value: "hello".into(), ..Default::default() })
        .await?;

    cluster.stop_member_now(leader).await?;
    println!("member {} has replaced member {leader} as the leader", cluster.leader().await?);

    let found = kv.range(RangeRequest { key: "greeting".into(), ..Default::default() }).await?;
    for entry in found.into_inner().kvs {
        println!("{} = {}", entry.key.escape_ascii(), entry.value.escape_ascii());
    }
    Ok(cluster.shutdown().await?)
}
