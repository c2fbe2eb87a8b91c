//! A single copy.

use super::*;
use rusd_testkit::values::incompressible;

#[tokio::test]
async fn a_tenant_arrives_with_its_leases_and_higher_revisions() {
    for kinds in [(Kind::Etcd, Kind::Rusd), (Kind::Rusd, Kind::Etcd)] {
        let (source, target) = tokio::join!(start(kinds.0, 1, &[]), start(kinds.1, 1, &[]));
        fill(&source, "/blue/", 2500).await;
        fill(&source, "/green/", 3).await;
        grant(&source, 7, 600).await;
        grant(&source, 8, 600).await;
        write(&source, vec![put("/blue/leased", "", 7), put("/green/leased", "", 8)]).await;
        // Together they exceed the largest response that the copier accepts.
        for number in 0..14 {
            let value = incompressible(number, 1_400_000);
            write(&source, vec![put(&format!("/blue/large/{number}"), value, 0)]).await;
        }
        fill(&target, "/red/", 3).await;
        let (red, before) = (keys(&target, "/red/").await, revision(&target).await);
        let flags = [&from(&source), &to(&target), PREFIX];

        expect(&[&flags[..], &["--dry-run"]].concat(), 0, "passwords and limits are not copied");
        assert_eq!(revision(&target).await, before);
        if kinds.1 == Kind::Etcd {
            expect(&flags, 1, "cannot compact these keys alone");
        }
        let confirmed = [&flags[..], &["--yes"]].concat();
        let done = expect(&confirmed, 0, "Compared 2515 keys, after writing or deleting 2515");
        assert!(!is_compacted(&target, "/red/", before).await);
        let advice = done.stdout.lines().find_map(|line| line.split_once("target: etcdctl "));
        assert_eq!(advice.is_some(), kinds.1 == Kind::Etcd);
        if let Some((_, command)) = advice {
            assert_eq!(target.etcdctl(&Vec::from_iter(command.split(' '))).code, Some(0));
        }
        assert_copied(&source, &target, revision(&source).await).await;
        assert_eq!((lease_ids(&target).await, granted_ttl(&target, 7).await), (vec![7], 600));
        assert_eq!((keys(&target, "/red/").await, keys(&target, "/green/").await), (red, vec![]));
    }
}

#[tokio::test]
async fn the_targets_own_keys_and_leases_are_kept_unless_they_are_to_be_replaced() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &[]));
    grant(&source, 7, 600).await;
    grant(&target, 7, 600).await;
    write(&source, vec![put("/blue/same", "1", 0), put("/blue/leased", "new", 7)]).await;
    let ops = ["same", "leased", "extra"].map(|name| put(&format!("/blue/{name}"), "1", 0));
    write(&target, ops.into()).await;
    let flags = [&from(&source), &to(&target), PREFIX];
    let before = keys(&target, "/").await;
    expect(&flags, REFUSED, "is not a mirror");
    expect(&[&flags[..], &["--replace"]].concat(), 1, "  delete \"/blue/extra\"");
    let typo = [flags[0], flags[1], "--prefix=/blue/e", "--replace", "--yes"];
    expect(&typo, REFUSED, "the source has no such keys");
    assert_eq!(keys(&target, "/").await, before);

    expect(&[&flags[..], &["--replace", "--yes"]].concat(), 0, "Leases with a new ID");
    assert_eq!(contents(&target).await, contents(&source).await);
    let copied = keys(&target, "/blue/").await;
    assert!(copied.iter().all(|kv| kv.mod_revision > 1000 && kv.lease != 7), "{copied:?}");
    expect(&flags, REFUSED, "is not a mirror");
    expect(&[flags[0], &to(&source), PREFIX, "--replace", "--yes"], REFUSED, "the same cluster");
    assert_eq!(keys(&source, "rusd.copy/").await, []);
}

#[tokio::test]
async fn everything_is_copied_within_the_targets_small_limits() {
    let limits = ["--max-txn-ops=6", "--max-request-bytes=20000"];
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Etcd, 1, &limits));
    fill(&source, "/blue/", 200).await;
    for number in 0..10 {
        write(&source, vec![put(&format!("/blue/large/{number}"), [7; 15_000], 0)]).await;
    }
    write(&source, vec![put("zzz", "", 0)]).await;
    grant(&source, 9, 600).await;
    expect(&[&from(&source), &to(&target)], 0, "Compared 211 keys");
    assert_copied(&source, &target, revision(&source).await).await;
    assert_eq!((keys(&target, "zzz").await.len(), lease_ids(&target).await), (1, vec![9]));
}

#[tokio::test]
async fn a_gap_that_etcd_cannot_close_needs_a_decision() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Etcd, 1, &[]));
    raise(&source, 1_000_000_000).await;
    fill(&source, "/blue/", 3).await;
    let flags = [&from(&source), &to(&target), PREFIX, "--allow-lower-revisions"];
    expect(&flags[..3], REFUSED, "--bump-revision=1000010000 --mark-compacted");
    assert_eq!(revision(&target).await, 1);
    expect(&flags, 0, "Restart every client");
    assert_copied(&source, &target, 0).await;
}

#[tokio::test]
async fn a_copy_ends_although_it_outlasts_the_sources_history() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &[]));
    for number in 0..150 {
        write(&source, vec![put(&format!("/blue/{number:03}"), [7; 100_000], 0)]).await;
    }
    let command = command(&[&from(&source), &to(&target), PREFIX, "--rate=4MB"]);
    let mut copier = Process::spawn(command, &target.root().join("copier.log"));
    let mut ticks = tokio::time::interval(std::time::Duration::from_secs(2));
    while copier.exit_status().is_none() {
        ticks.tick().await;
        compact(&source).await;
    }
    assert!(copier.wait().await.success(), "{}", copier.log());
    assert!(copier.log().contains("Compared 150 keys"), "{}", copier.log());
    assert_copied(&source, &target, revision(&source).await).await;
}

#[test]
fn flags_without_an_effect_are_refused() {
    let both = "--from=http://127.0.0.1:1 --to=http://127.0.0.1:1";
    for (flags, part) in [
        ("--to=x.db", "missing --from"),
        ("--from=x.db", "missing --to"),
        ("--from=x.db --to=127.0.0.1:1", "is ambiguous"),
        ("--from=x.db --to=http://127.0.0.1:1 --follow", "a cluster on both sides"),
        ("--from=x.db --to=y.db --at-time=today", "needs a continuous backup"),
        ("--from=x.db --to=y.db --prefix=/ --replace", "needs a cluster as --to"),
        ("--from=x.db --to=http://127.0.0.1:1 --replace", "--replace needs --prefix"),
        ("--from=x.db --to=http://root:secret@127.0.0.1:1", "must not hold a password"),
        (&format!("{both} --from-user=root:secret"), "takes only a name"),
        (&format!("{both} --to-user=root"), "needs a password"),
        (&format!("{both} --user=root:secret"), "does not say which cluster"),
        (&format!("{both} --to-cacert=ca.crt"), "must begin with https://"),
        (&format!("{both} --freeze-role=blue"), "needs --cut-over"),
        (&format!("{both} --cut-over --freeze-role="), "needs a role"),
        (&format!("{both} --follow --cut-over"), "mutually exclusive"),
        (&format!("{both} --promote"), "only the mirror"),
        ("--from=x.db --to=127.0.0.1", "is ambiguous"),
        ("--from=x.db --to=127.0.0.1:1,", "is ambiguous"),
        ("--from=x.db --to=etcd.default.svc", "is ambiguous"),
        ("--from=Cargo.toml --to=./Cargo.toml", "would overwrite"),
        (&format!("{both} --abandon"), "only the mirror"),
        (&format!("{both} --cut-over --freeze-role=blue --max-pause=0"), "no cut-over can succeed"),
        (&format!("{both} --rate=10"), "with its unit"),
        (&format!("{both} --rate=8Mb/s"), "in bytes"),
        (&format!("{both} --rate=fast"), "takes a size"),
    ] {
        let done = expect(&Vec::from_iter(flags.split(' ')), 2, part);
        assert!(!done.stderr.contains("secret"), "{done:?}");
    }
}

#[tokio::test]
async fn a_watch_that_came_before_the_keys_is_compacted() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/", 300).await;
    let mut early = Events::from(&target, revision(&source).await + 1).await;
    assert!(early.responses.message().await.expect("a response").expect("it goes on").created);
    expect(&[&from(&source), &to(&target), PREFIX], 0, "Compared 300 keys");
    assert!(
        early.responses.message().await.expect("a response").expect("it goes on").compact_revision
            > 100_000
    );
}

#[tokio::test]
async fn a_namespace_does_not_hide_the_other_tenants_history() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/", 3).await;
    let green = write(&target, vec![put("/green/key", "", 0)]).await;
    raise(&target, 1_000_000).await;
    let address = format!("127.0.0.1:{}", rusd_testkit::ports::free());
    let mut proxy = Command::new(rusd());
    proxy.args(["grpc-proxy", "start", "--namespace=inner", "--listen-addr", &address]);
    proxy.args(["--endpoints", &target.endpoints()[0]]);
    let mut proxy = Process::spawn(proxy, &target.root().join("proxy.log"));
    proxy.wait_line("started gRPC proxy").await;
    let flags = [&from(&source), &format!("--to=http://{address}"), PREFIX, "--yes"];
    expect(&flags, 0, "run this on the target: etcdctl compact");
    assert!(!is_compacted(&target, "/green/key", green).await);
}
