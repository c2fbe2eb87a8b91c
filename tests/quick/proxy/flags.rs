//! Registration, size limits, and flags as templates write them.

use super::*;
use rusd_testkit::process::run;

/// Waits until the member list has exactly these proxies.
async fn wait_listed(client: &Client, proxies: &[&Proxy]) {
    let mut expected: Vec<_> = proxies.iter().map(|proxy| proxy.url.clone()).collect();
    expected.sort();
    eventually("the list of proxies", || async {
        let list = client.cluster.clone().member_list(MemberListRequest::default()).await.ok()?;
        let urls = list.get_ref().members.iter().flat_map(|member| &member.client_ur_ls);
        urls.eq(&expected).then_some(())
    })
    .await;
}

#[tokio::test]
async fn proxies_list_each_other_while_they_live() {
    let cluster = Cluster::running(1, &[]).await;
    let flags = |ttl| ["--namespace=n/", "--resolver-prefix=p", ttl];
    let first = Proxy::start(&cluster, &flags("--resolver-ttl=600")).await;
    let mut stopped = Proxy::start(&cluster, &flags("--resolver-ttl=600")).await;
    let mut killed = Proxy::start(&cluster, &flags("--resolver-ttl=2")).await;
    let mut client = first.client();
    put(&client, "p/not a registration").await;
    wait_listed(&client, &[&first, &stopped, &killed]).await;

    // A proxy that loses its lease registers again.
    let range = RangeRequest { key: format!("p/{}", killed.url).into(), ..Default::default() };
    let id = client.kv.range(range).await.expect("the read succeeds").into_inner().kvs[0].lease;
    client.lease.lease_revoke(LeaseRevokeRequest { id }).await.expect("the lease exists");
    wait_listed(&client, &[&first, &stopped, &killed]).await;

    stopped.process.signal(libc::SIGTERM);
    assert!(stopped.process.wait().await.success());
    wait_listed(&client, &[&first, &killed]).await;
    killed.process.kill();
    wait_listed(&client, &[&first]).await;
}

#[test]
fn incomplete_resolver_flags_are_refused() {
    for (flags, message) in [
        ("--resolver-prefix=p", "invalid resolver-ttl 0"),
        ("--resolver-ttl=5", "invalid resolver-prefix"),
        ("--resolver-prefix=p --resolver-ttl=5 --advertise-client-url=", "invalid advertise-"),
    ] {
        let endpoints = [format!("127.0.0.1:{}", ports::free())];
        let mut command = command("grpc-proxy", ports::free(), &endpoints);
        command.args(flags.split(' '));
        let ended = run(command, TEST_TIMEOUT);
        assert!(ended.code == Some(1) && ended.stderr.contains(message), "{ended:?}");
    }
}

#[tokio::test]
async fn flags_may_be_empty_zero_or_repeated() {
    let cluster = Cluster::running(1, &[]).await;
    let flags = "--cacert= --cert= --key= --cert-file= --key-file= --trusted-ca-file= \
                 --metrics-addr= --resolver-prefix= --resolver-ttl= --namespace=a/ --namespace=b/ \
                 --max-send-bytes=0 --max-recv-bytes=0";
    let proxy = Proxy::start(&cluster, &flags.split(' ').collect::<Vec<_>>()).await;
    put(&proxy.client(), "k").await;
    assert!(direct(&cluster, 0).get("b/k").await.expect("the read succeeds").is_some());
}

#[tokio::test]
async fn size_limits_apply_once_they_are_set() {
    let cluster = Cluster::running(1, &["--max-request-bytes=4000000"]).await;
    let unlimited = Proxy::start(&cluster, &[]).await;
    unlimited.client().put("k", vec![7; 3 << 20]).await.expect("the member allows it");
    let value = unlimited.client().get("k").await.expect("the read succeeds");
    assert!(value == Some(vec![7; 3 << 20]));
    let proxy = Proxy::start(&cluster, &["--max-send-bytes=1000", "--max-recv-bytes=1000"]).await;
    let client = proxy.client();
    for status in [client.get("k").await.err(), client.put("l", vec![0; 1000]).await.err()] {
        assert_eq!(status.map(|status| status.code()), Some(tonic::Code::ResourceExhausted));
    }
    assert_eq!(client.get("l").await.expect("the read succeeds"), None);
}
