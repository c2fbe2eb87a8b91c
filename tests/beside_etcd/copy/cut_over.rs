//! `--cut-over`.

use super::*;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

/// Enables authentication with a tenant `blue`, and returns the flags with which root copies.
fn add_tenant(source: &Cluster) -> [String; 2] {
    for line in [
        "user add root:root-secret",
        "user grant-role root root",
        "role add blue",
        "role grant-permission blue readwrite /blue/ --prefix",
        "role add wide",
        "role grant-permission wide readwrite / --prefix",
        "user add blue:blue",
        "user grant-role blue blue",
        "auth enable",
    ] {
        let done = source.etcdctl(&Vec::from_iter(line.split(' ')));
        assert_eq!(done.code, Some(0), "{line}: {done:?}");
    }
    let file = source.root().join("password");
    std::fs::write(&file, "root-secret\r\n").expect("written");
    ["--from-user=root".into(), format!("--from-password-file={}", file.display())]
}

fn tenant_can_write(source: &Cluster, key: &str) -> bool {
    source.etcdctl(&["--user=blue:blue", "put", key, ""]).code == Some(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_under_writes_loses_none() {
    for kinds in [(Kind::Etcd, Kind::Rusd), (Kind::Rusd, Kind::Etcd)] {
        let flags = ["--bcrypt-cost=4"];
        let (source, target) = tokio::join!(start(kinds.0, 1, &flags), start(kinds.1, 1, &[]));
        grant(&source, 7, 600).await;
        write(&source, vec![put("/blue/leased", "", 7)]).await;
        let [user, password] = add_tenant(&source);
        let mut follower = follow(&source, &target, &[&user, &password]).await;
        let acknowledged = AtomicUsize::new(0);
        let endpoints = source.endpoints();
        let (source_flag, target_flag) = (from(&source), to(&target));
        let flags = [&source_flag, &target_flag, PREFIX, &user, &password, "--cut-over"];
        let write_next = || {
            let key = format!("/blue/n/{:05}", acknowledged.load(SeqCst));
            let arguments = ["--user=blue:blue", "put", &key, ""];
            let is_written = rusd_testkit::client::etcdctl(&endpoints, &arguments).code == Some(0);
            acknowledged.fetch_add(usize::from(is_written), SeqCst);
            is_written
        };
        assert!(write_next());
        let done = std::thread::scope(|scope| {
            scope.spawn(|| (0..2000).all(|_| write_next()));
            expect(&flags, 1, "a client still writes to the source");
            expect(&[&flags[..], &["--freeze-role=wide"]].concat(), 1, "keys that are not copied");
            assert!(follower.exit_status().is_none(), "a refused command stops no follower");
            // The limit is generous, because the machine may be busy.
            let freeze = ["--freeze-role=blue", "--max-pause=1m"];
            expect(&[&flags[..], &freeze].concat(), 0, "Leave the source read-only")
        });
        assert!(!format!("{done:?}{}", follower.log()).contains("root-secret"));
        assert_refuses(&mut follower, "has taken over").await;
        assert_eq!(keys(&target, "/blue/n/").await.len(), acknowledged.load(SeqCst));
        assert!(!tenant_can_write(&source, "/blue/late"));
        assert_eq!(source.etcdctl(&["--user=root:root-secret", "auth", "disable"]).code, Some(0));
        assert_copied(&source, &target, revision(&source).await).await;
    }
}

#[tokio::test]
async fn the_source_is_writable_after_a_failed_move() {
    let flags = ["--bcrypt-cost=4"];
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &flags), start(Kind::Rusd, 1, &[]));
    grant(&source, 7, 600).await;
    write(&source, vec![put("/blue/leased", "", 7)]).await;
    let [user, password] = add_tenant(&source);
    let (source_flag, target_flag) = (from(&source), to(&target));
    let flags =
        [&source_flag, &target_flag, PREFIX, &user, &password, "--cut-over", "--freeze-role=blue"];
    let failed = expect(&[&flags[..], &["--max-pause=1ms"]].concat(), 1, "is writable again");
    assert!(tenant_can_write(&source, "/blue/a"));
    // The leased keys are back on leases that do not expire.
    assert!(granted_ttl(&target, keys(&target, "/blue/leased").await[0].lease).await > 3600);
    drop(follow(&source, &target, &[&user, &password]).await);

    expect(&[&flags[..], &["--max-pause=1m"]].concat(), 0, "Leave the source read-only");
    assert_eq!(keys(&target, "/blue/leased").await[0].lease, 7);
    assert!(!tenant_can_write(&source, "/blue/b"));
    // What an operator runs if the command was killed.
    let printed = failed.stdout.lines().find(|line| line.contains(" etcdctl ")).expect("a command");
    let mut shell = Command::new("sh");
    shell
        .arg("-c")
        .arg(printed.replace(" etcdctl ", " \"$0\" "))
        .arg(rusd_testkit::tool("etcdctl"));
    shell.env("ETCDCTL_PASSWORD", "root-secret").env("ETCDCTL_ENDPOINTS", "http://127.0.0.1:1");
    assert_eq!(run(shell, TEST_TIMEOUT).code, Some(0));
    assert!(tenant_can_write(&source, "/blue/b"));
}

fn as_root(cluster: &Cluster, line: &str) {
    let done = cluster.etcdctl(&Vec::from_iter(line.split(' ').chain(["--user=root:root-secret"])));
    assert_eq!(done.code, Some(0), "{line}: {done:?}");
}

/// The command that freezes `blue` between two clusters that both have that tenant.
fn move_flags(source: &Cluster, target: &Cluster) -> Vec<String> {
    let login = |side, cluster: &Cluster| {
        format!("--{side}-user=root --{side}-password-file={}/password", cluster.root().display())
    };
    let sides = [from(source), to(target), login("from", source), login("to", target)].join(" ");
    let line = format!("{sides} {PREFIX} --cut-over --freeze-role=blue --max-pause=1m");
    line.split(' ').map(String::from).collect()
}

async fn two_sites() -> (Cluster, Cluster) {
    let flags = ["--bcrypt-cost=4"];
    let (a, b) = tokio::join!(start(Kind::Rusd, 1, &flags), start(Kind::Rusd, 1, &flags));
    grant(&a, 7, 600).await;
    write(&a, vec![put("/blue/leased", "", 7)]).await;
    add_tenant(&a);
    add_tenant(&b);
    (a, b)
}

#[tokio::test]
async fn a_move_and_the_way_back_leave_one_side_writable() {
    let (a, b) = two_sites().await;
    let (there, back) = (move_flags(&a, &b), move_flags(&b, &a));
    let there = Vec::from_iter(there.iter().map(String::as_str));
    as_root(&a, "user grant-role blue wide");
    expect(&there, 1, "could go on writing to the source, through the role \"wide\"");
    as_root(&a, "user revoke-role blue wide");
    as_root(&a, "user revoke-role blue blue");
    expect(&there, 1, "has no user");
    as_root(&a, "user grant-role blue blue");
    let done = expect(&there, 0, "The target equals the source");
    assert!(!done.stderr.contains("whitespace"), "{done:?}");
    std::fs::write(a.root().join("password"), "root-secret \n").expect("written");
    let refused = run(command(&there), TEST_TIMEOUT);
    assert!(refused.stderr.contains("--from-password-file begins or ends with whitespace"));
    std::fs::write(a.root().join("password"), "root-secret").expect("written");

    let back = Vec::from_iter(back.iter().map(String::as_str).chain(["--replace", "--yes"]));
    expect(&back, 1, "could not write \"/blue/\" on the target");
    assert!(tenant_can_write(&b, "/blue/moved"));
    as_root(&a, "role grant-permission blue readwrite /blue/ --prefix");
    expect(&back, 0, "The target equals the source");
    assert!(tenant_can_write(&a, "/blue/back") && !tenant_can_write(&b, "/blue/back"));
    as_root(&a, "auth disable");
    assert_eq!(keys(&a, "/blue/leased").await[0].lease, 7);
}

#[tokio::test]
async fn a_frozen_source_is_thawed_for_a_late_write_but_not_after_another_move() {
    let (source, target) = two_sites().await;
    let flags = move_flags(&source, &target);
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    let suspended = async |log| {
        let mut copier = Process::spawn(command(&flags), &target.root().join(log));
        wait_for_text(&copier, "The last changes took").await;
        copier.signal(libc::SIGSTOP);
        copier
    };
    let mut first = suspended("first.log").await;
    as_root(&source, "put /blue/late 1");
    first.signal(libc::SIGCONT);
    assert_eq!(first.wait().await.code(), Some(1), "{}", first.log());
    assert!(tenant_can_write(&source, "/blue/a"));

    let mut second = suspended("second.log").await;
    expect(&flags, 0, "is read-only already");
    second.signal(libc::SIGCONT);
    assert_refuses(&mut second, "The source stays read-only").await;
    assert!(!tenant_can_write(&source, "/blue/b"));
}

#[tokio::test]
async fn without_a_freeze_it_asks_about_permissions_on_both_sides() {
    let flags = ["--bcrypt-cost=4"];
    let (open, secured) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &flags));
    tokio::join!(fill(&open, "/green/", 1), fill(&secured, "/blue/", 1));
    let [user, password] = add_tenant(&secured);
    let outbound = [&from(&secured), &to(&open), PREFIX, &user, &password, "--cut-over"];
    expect(&outbound, 1, "can still write to the source");
    let [user, password] = [user, password].map(|flag| flag.replacen("from", "to", 1));
    let inbound = [&from(&open), &to(&secured), "--prefix=/green/", &user, &password, "--cut-over"];
    expect(&inbound, 1, "only root may write");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_that_is_deleted_meanwhile_does_not_end_the_check_of_permissions() {
    let flags = ["--bcrypt-cost=4"];
    let (open, secured) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &flags));
    fill(&secured, "/blue/", 1).await;
    let [user, password] = add_tenant(&secured);
    let mut auth = client(&secured).auth;
    let login = AuthenticateRequest { name: "root".into(), password: "root-secret".into() };
    let token = auth.authenticate(login).await.expect("a login").into_inner().token;
    fn as_root<T>(message: T, token: &str) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("token", token.parse().expect("a token is text"));
        request
    }
    let mut changes = tokio::task::JoinSet::new();
    for changer in 0..8 {
        let (mut auth, token) = (auth.clone(), token.clone());
        changes.spawn(async move {
            for role in (0_u64..).map(|number| format!("passing-{changer}-{number}")) {
                let add = AuthRoleAddRequest { name: role.clone() };
                let _ = auth.role_add(as_root(add, &token)).await;
                let _ = auth.role_delete(as_root(AuthRoleDeleteRequest { role }, &token)).await;
            }
        });
    }
    let outbound = [&from(&secured), &to(&open), PREFIX, &user, &password, "--cut-over"];
    for _ in 0..10 {
        expect(&outbound, 1, "can still write to the source");
    }
}
