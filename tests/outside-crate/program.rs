//! A user's program, which `scripts/outside-crate.sh` builds outside the workspace. It starts three
//! members, stops the leader, writes, and restarts all with their data.

use etcd_client::Client;
use rusd::{Cluster, Member};
use std::time::Instant;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let urls = cluster.client_urls();
    let leader = cluster.leader().await?;
    connect(&urls[leader]).await?.put("before", "1", None).await?;

    cluster.stop_member(leader).await?;
    let successor = cluster.leader().await?;
    assert_ne!(successor, leader);
    connect(&urls[successor]).await?.put("after", "2", None).await?;
    println!("ok: wrote without the first leader");

    cluster.stop_all().await?;
    cluster.start_all().await?;
    for url in &urls {
        assert_eq!(get(url, "before").await?, "1");
        assert_eq!(get(url, "after").await?, "2");
    }
    println!("ok: all members restarted with their data");
    cluster.shutdown().await?;

    let started = Instant::now();
    let member =
        Member::builder("data").flag("listen-client-urls", "http://127.0.0.1:0").start().await?;
    let took = started.elapsed();
    connect(member.client_url()).await?.put("alone", "3", None).await?;
    assert_eq!(get(member.client_url(), "alone").await?, "3");
    member.shutdown().await?;
    println!("ok: a lone member served after {took:?}");
    Ok(())
}

async fn connect(url: &str) -> Result<Client> {
    Ok(Client::connect([url], None).await?)
}

async fn get(url: &str, key: &str) -> Result<String> {
    let response = connect(url).await?.get(key, None).await?;
    Ok(response.kvs().first().ok_or("the key is missing")?.value_str()?.to_owned())
}
