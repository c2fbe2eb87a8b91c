//! Coalesced watches behave like watches on a member.

use super::*;

#[tokio::test]
async fn equal_watches_share_one_and_keep_their_own_revisions() {
    let cluster = Cluster::running(1, &[]).await;
    let proxy = Proxy::start(&cluster, &["--namespace=n/"]).await;
    let client = proxy.client();
    let mut first = WatchStream::of(&proxy, &[], key("k")).await;
    let old = put(&client, "k").await;
    let current = put(&client, "other").await;
    let mut second = WatchStream::open(&proxy, &[]).await;
    assert_eq!(revision(&second.create(key("k")).await), current);
    let from = |start_revision| WatchCreateRequest { start_revision, ..key("k") };
    let mut past = WatchStream::of(&proxy, &[], from(1)).await;
    let mut future = WatchStream::of(&proxy, &[], from(current + 2)).await;
    let with_previous = WatchCreateRequest { prev_kv: true, ..key("k") };
    let mut unequal = WatchStream::of(&proxy, &[], with_previous).await;
    wait_watchers(&cluster, 2).await;

    let new = [put(&client, "k").await, put(&client, "k").await];
    first.expect_events([old, new[0], new[1]]).await;
    past.expect_events([old, new[0], new[1]]).await;
    second.expect_events(new).await;
    future.expect_events([new[1]]).await;
    assert_eq!(unequal.next().await.events[0].prev_kv.as_ref().expect("a value").key, "k");
    assert_eq!(proxy.metric("etcd_grpc_proxy_watchers_coalescing_total").await, Some(3.0));
    assert!(proxy.metric("etcd_grpc_proxy_events_coalescing_total").await >= Some(5.0));

    // The shared watch outlives the client that began it, and does not hide a compaction.
    drop((first, unequal));
    wait_watchers(&cluster, 1).await;
    put(&client, "other").await;
    let compacted = put(&client, "other").await;
    compact(&client, compacted).await;
    let late = WatchStream::of(&proxy, &[], from(compacted - 1)).await.next().await;
    assert_eq!((late.canceled, late.compact_revision), (true, compacted));
    second.expect_events([put(&client, "k").await]).await;
    drop((second, past, future));
    wait_watchers(&cluster, 0).await;
}

#[tokio::test]
async fn a_stream_has_its_own_watch_ids() {
    let cluster = Cluster::running(1, &[]).await;
    let proxy = Proxy::start(&cluster, &[]).await;
    let mut stream = WatchStream::open(&proxy, &[]).await;
    let cases = [
        (WatchCreateRequest { watch_id: 1, ..key("k") }, 1, ""),
        (key("k"), 0, ""),
        (WatchCreateRequest { watch_id: 1, ..key("k") }, -1, "duplicate watch ID"),
        (WatchCreateRequest { range_end: "a".into(), ..key("k") }, -1, "range is empty"),
        (WatchCreateRequest { start_revision: i64::MIN, ..key("k") }, -1, "compacted"),
        (key("k"), 2, ""),
    ];
    for (create, ..) in &cases {
        stream.send(RequestUnion::CreateRequest(create.clone()));
    }
    for (_, id, reason) in cases {
        let response = stream.next().await;
        assert_eq!((response.watch_id, response.created, response.canceled), (id, true, id < 0));
        assert!(response.cancel_reason.contains(reason), "{response:?}");
    }
    for watch_id in [7, 0] {
        stream.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }
    let canceled = stream.next().await;
    assert_eq!((canceled.watch_id, canceled.canceled), (0, true));
    stream.requests.close_channel();
    wait_watchers(&cluster, 1).await;
    put(&proxy.client(), "k").await;
    assert_eq!([stream.next().await.watch_id, stream.next().await.watch_id], [1, 2]);
}

#[tokio::test]
async fn watches_are_authorized_and_never_shared_across_tokens() -> Result<(), Status> {
    let cluster = Cluster::running(1, &["--bcrypt-cost=4"]).await;
    let proxy = Proxy::start(&cluster, &[]).await;
    let mut anonymous = WatchStream::of(&proxy, &[], key("k")).await;
    let tokens = enable_auth(&proxy).await?;
    let root = [("token", tokens[0].as_str())];
    let ann = [("token", tokens[1].as_str())];
    let mut watches = Vec::new();
    for metadata in [root, ann, root, ann] {
        watches.push(WatchStream::of(&proxy, &metadata, key("k")).await);
    }
    wait_watchers(&cluster, 3).await;

    let revoke = AuthUserRevokeRoleRequest { name: "ann".into(), role: "ann".into() };
    proxy.client().auth.user_revoke_role(with(&root, revoke)).await?;
    for (metadata, reason) in [
        (&ann[..], "permission denied"),
        (&[], "user name is empty"),
        (&[("token", "wrong")], "invalid auth token"),
    ] {
        let refused = WatchStream::open(&proxy, metadata).await.create(key("k")).await;
        assert!(refused.canceled && refused.cancel_reason.ends_with(reason), "{refused:?}");
    }
    proxy
        .client()
        .kv
        .put(with(&root, PutRequest { key: "k".into(), ..Default::default() }))
        .await?;
    for watch in watches.iter_mut().chain([&mut anonymous]) {
        watch.expect_events([2]).await;
    }
    assert_eq!(proxy.metric("etcd_grpc_proxy_watchers_coalescing_total").await, Some(2.0));
    Ok(())
}

#[tokio::test]
async fn progress_reaches_only_those_who_want_it() {
    let cluster = Cluster::running(1, &["--watch-progress-notify-interval=200ms"]).await;
    let proxy = Proxy::start(&cluster, &[]).await;
    let client = proxy.client();
    let mut silent = WatchStream::of(&proxy, &[], key("k")).await;
    let mut asking = WatchStream::of(&proxy, &[], key("k")).await;
    let current = put(&client, "other").await;
    assert_eq!(asking.progress().await, current);
    let mut notified = Vec::new();
    for watch_id in [5, 6] {
        let create = WatchCreateRequest { progress_notify: true, watch_id, ..key("k") };
        notified.push((watch_id, WatchStream::of(&proxy, &[], create).await));
    }
    wait_watchers(&cluster, 2).await;
    for (id, watch) in &mut notified {
        let response = watch.next().await;
        assert_eq!((response.watch_id, revision(&response)), (*id, current));
    }
    silent.expect_events([put(&client, "k").await]).await;
}

#[tokio::test]
async fn progress_holds_for_watches_on_different_members() {
    let cluster = Cluster::running(3, &[]).await;
    let proxy = Proxy::start(&cluster, &[]).await;
    proxy.wait_members(3).await;
    let mut stream = WatchStream::open(&proxy, &[]).await;
    for name in ["a", "b", "c"] {
        stream.create(key(name)).await;
    }
    let mut load = tokio::task::JoinSet::new();
    for name in ["a", "b", "c"] {
        let client = proxy.client();
        load.spawn(async move {
            loop {
                let _ = client.put(name, "v").await;
            }
        });
    }
    // Every revision after the first is one event of one watch.
    let mut seen = Vec::new();
    let mut notifications = 0;
    while notifications < 300 {
        let response = stream.next().await;
        if response.watch_id == -1 {
            notifications += 1;
            seen.sort_unstable();
            assert_eq!(seen, (2..=revision(&response)).collect::<Vec<_>>());
        } else {
            seen.extend(revisions(&response));
            assert!(seen.len() < 20_000, "only {notifications} notifications");
            stream.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        }
    }
}

#[tokio::test]
async fn a_slow_client_delays_nobody_and_misses_nothing() {
    let cluster = Cluster::running(1, &[]).await;
    let proxy = Proxy::start(&cluster, &[]).await;
    let client = direct(&cluster, 0);
    let mut slow = WatchStream::of(&proxy, &[], key("k")).await;
    let mut fast = WatchStream::of(&proxy, &[], key("k")).await;
    let unshared = WatchCreateRequest { range_end: "l".into(), ..key("k") };
    let mut alone = WatchStream::of(&proxy, &[], unshared).await;
    wait_watchers(&cluster, 2).await;
    let mut last = 0;
    for _ in 0..32 {
        last = client.put("k", vec![0; 512 << 10]).await.expect("the put succeeds");
        fast.expect_events([last]).await;
    }
    // The proxy has stopped collecting events for both.
    wait_watchers(&cluster, 1).await;
    assert_eq!(proxy.metric("etcd_grpc_proxy_watchers_coalescing_total").await, Some(0.0));
    slow.expect_events(2..=last).await;
    alone.expect_events(2..=last).await;
    wait_watchers(&cluster, 2).await;
    let written = put(&client, "k").await;
    for mut watch in [slow, fast, alone] {
        watch.expect_events([written]).await;
    }
}
