//! Unit tests of the health checks and the table, on fixtures. `crates/ops/tests/status` tests real
//! clusters.

use super::show;
use rusd_health::{
    Alarm, CheckContext, Cluster, ConnectionArgs, Finding, Hash, ListedRole, LogEnd, Member,
    MemberRole, Role, View,
};

const NOW: i64 = 1_800_000_000;
const DAY: i64 = 24 * 60 * 60;

fn member(name: &str, role: Role) -> Member {
    Member {
        name: name.into(),
        id: format!("{name}1"),
        role,
        listed: ListedRole(MemberRole::from_flags(role == Role::Learner, false, false)),
        endpoint: Some(format!("http://{name}:2379")),
        error: (role == Role::Down).then(|| "connection refused".into()),
        version: Some("3.7.4".into()),
        revision: Some(7),
        behind_entries: Some(0),
        db_size_bytes: Some(20_480),
        db_size_in_use_bytes: Some(20_480),
        quota_bytes: Some(2 << 30),
        raft_applied_index: Some(9),
        is_still: true,
        hash: Some(Hash { hash: 1, revision: 7, compact_revision: -1 }),
        clock: Some((0.0, 2.0)),
        ..Member::default()
    }
}

fn three() -> Cluster {
    let members =
        vec![member("a", Role::Leader), member("b", Role::Follower), member("c", Role::Follower)];
    Cluster { members, has_quorum: true, is_listed: true, ..Cluster::default() }
}

fn findings(cluster: &Cluster) -> Vec<Finding> {
    let typed = ConnectionArgs {
        endpoints: " --endpoints=http://a:2379".into(),
        ..ConnectionArgs::default()
    };
    CheckContext { cluster, connection: &typed, now_secs: NOW }.findings()
}

/// Applies `change` to a healthy cluster and returns the findings.
fn found(change: impl Fn(&mut Cluster)) -> Vec<(&'static str, String)> {
    let mut cluster = three();
    change(&mut cluster);
    findings(&cluster)
        .into_iter()
        .map(|finding| (finding.name, finding.members.join(",")))
        .collect()
}

#[test]
fn healthy_cluster_has_no_findings() {
    assert!(found(|_| {}).is_empty());
    assert!(found(|cluster| cluster.members.truncate(1)).is_empty());
}

#[test]
fn an_election_waits_for_a_voter_that_is_down_or_cut_off() {
    for role in [Role::Down, Role::Follower] {
        let found = found(|cluster| {
            cluster.has_quorum = false;
            cluster.members[0] = member("a", role);
            cluster.members[2].needs_all_voters = true;
            cluster.members[2].unreachable_peers = vec!["a1".into()];
        });
        assert!(found.contains(&("waits_for_all_voters", "a".into())), "{role:?}: {found:?}");
    }
}

#[test]
fn each_fault_has_a_named_finding() {
    let alarm = |name: &str, of: &str| Alarm { name: name.into(), member_id: of.into() };
    type Change<'a> = &'a dyn Fn(&mut Cluster);
    let cases: [(&str, &str, Change<'_>); _] = [
        ("writes_stalled", "a", &|cluster| cluster.members[0].are_writes_stalled = Some(true)),
        ("scrub", "a", &|cluster| cluster.members[0].is_scrub_failing = Some(true)),
        ("history_conflict", "a", &|cluster| cluster.members[0].history_conflicts = Some(1)),
        ("backup", "a", &|cluster| cluster.members[0].is_backup_failing = Some(true)),
        ("member_lags", "b", &|cluster| cluster.members[1].behind_entries = Some(3)),
        ("histories_differ", "a,b,c", &|cluster| {
            cluster.members[2].hash = Some(Hash { hash: 2, revision: 7, compact_revision: -1 })
        }),
        ("revisions_differ", "c,a,b", &|cluster| cluster.members[2].revision = Some(6)),
        ("alarm_nospace", "b", &|cluster| {
            cluster
                .members
                .iter_mut()
                .for_each(|member| member.alarms = vec![alarm("NOSPACE", "b1")])
        }),
        ("alarm_corrupt", "", &|cluster| cluster.members[0].alarms = vec![alarm("CORRUPT", "")]),
        ("alarm", "a", &|cluster| cluster.members[0].alarms = vec![alarm("NEW", "a1")]),
        ("quota", "a", &|cluster| {
            let size = Some((2 << 30) * 8 / 10 + 1);
            (cluster.members[0].db_size_bytes, cluster.members[0].db_size_in_use_bytes) =
                (size, size);
        }),
        ("disk", "c", &|cluster| {
            (cluster.members[2].disk_free_bytes, cluster.members[2].disk_low_bytes) =
                (Some(150), Some(100))
        }),
        ("certificate", "b", &|cluster| cluster.members[1].certificate_ends = Some(NOW + 29 * DAY)),
        ("certificate", "b", &|cluster| cluster.members[1].peer_certificate_ends = Some(NOW - DAY)),
        ("complaint", "b", &|cluster| cluster.members[1].complaints = vec!["x".into()]),
        ("versions_differ", "a,b,c", &|cluster| {
            cluster.members[2].rusd_version = Some("0.2.0".into())
        }),
        ("versions_differ", "a,b,c", &|cluster| cluster.members[1].version = Some("3.6.4".into())),
        ("clocks_differ", "b", &|cluster| cluster.members[1].clock = Some((60.0, 62.0))),
        ("clocks_differ", "b", &|cluster| cluster.members[1].clock = Some((-60.0, -58.0))),
        ("learner_ready", "d", &|cluster| cluster.members.push(member("d", Role::Learner))),
        ("even_voters", "", &|cluster| cluster.members.push(member("d", Role::Follower))),
        ("even_voters", "", &|cluster| drop(cluster.members.pop())),
        ("no_leader", "a,b,c", &|cluster| cluster.has_quorum = false),
        ("no_agreement", "a,b,c", &|cluster| {
            (cluster.has_quorum, cluster.members[0].has_leader) = (false, true)
        }),
        ("member_down", "c", &|cluster| cluster.members[2] = member("c", Role::Down)),
    ];
    for (name, members, change) in cases {
        assert_eq!(found(change), [(name, members.to_owned())]);
    }
    let repairing = |cluster: &mut Cluster| cluster.members[0].damage = Some("repairing".into());
    assert_eq!(found(repairing), [("damaged", "a".to_owned())]);
    let repaired = |cluster: &mut Cluster| cluster.members[0].recent_repairs = Some(3);
    assert_eq!(found(repaired), [("repeated_damage", "a".to_owned())]);
    let fragment = |cluster: &mut Cluster| cluster.members[0].db_size_bytes = Some(200 << 20);
    assert_eq!(found(fragment), [("store_loose", "a".to_owned())]);
    let is_added = |cluster: &mut Cluster| {
        cluster.members.extend([member("new", Role::Unstarted), member("e", Role::Follower)]);
    };
    assert_eq!(found(is_added), [("member_unstarted", "new".to_owned())]);
}

#[test]
fn related_findings_are_reported_together() {
    let mut cluster = three();
    cluster.members[2] = member("c", Role::Down);
    let down = &findings(&cluster)[0];
    assert_eq!(
        down.text,
        "Member c is unreachable at http://c:2379: connection refused. One more voter failure \
         loses quorum."
    );
    assert_eq!(down.next[0].on.as_deref(), Some("c"));
    cluster.members[1] = member("b", Role::Down);
    cluster.has_quorum = false;
    let names: Vec<&str> = findings(&cluster).iter().map(|finding| finding.name).collect();
    assert_eq!(names, ["no_majority", "member_down", "member_down"]);
    assert!(findings(&cluster)[0].text.contains("Quorum lost: 1 of 3 voters reachable, 2 needed"));
    // Unreachable endpoints are not necessarily members.
    cluster = Cluster { members: vec![member("a", Role::Down)], ..Cluster::default() };
    assert_eq!(
        findings(&cluster).iter().map(|finding| finding.name).collect::<Vec<_>>(),
        ["no_answer"]
    );
}

/// The steps of `no_majority`, when `a` and `b` are lost. `c` is a voter, and `d` and `e` standbys.
fn recovery(ends: [(u64, u64); 3], change: impl Fn(&mut [Member])) -> Vec<String> {
    let mut members = vec![member("a", Role::Down), member("b", Role::Down)];
    for (name, (term, index)) in ["c", "d", "e"].into_iter().zip(ends) {
        members.push(Member {
            listed: ListedRole(MemberRole::from_flags(false, false, name != "c")),
            log_end: Some(LogEnd { term, index }),
            committed_index: Some(5),
            ..member(name, Role::Follower)
        });
    }
    members.iter_mut().for_each(|it| it.client_urls = vec![format!("http://{}:2379", it.name)]);
    change(&mut members[2..]);
    let found = findings(&Cluster { members, is_listed: true, ..Cluster::default() });
    assert_eq!(found[0].name, "no_majority");
    found[0].next.iter().map(ToString::to_string).collect()
}

#[test]
fn a_lost_quorum_is_recovered_from_the_newest_log() {
    const FORCE: &str = "on c: rusd FLAGS --force-new-cluster";
    const PROMOTE: &str = "rusd promote --endpoints=http://d:2379,http://e:2379";
    // All have applied the same, so only their logs tell them apart.
    assert_eq!(recovery([(1, 9), (1, 8), (1, 7)], |_| {}), [FORCE]);
    assert_eq!(recovery([(1, 8), (1, 7), (1, 9)], |_| {}), [PROMOTE]);
    assert_eq!(recovery([(1, 9), (1, 9), (1, 9)], |_| {}), [PROMOTE]);
    assert_eq!(recovery([(1, 99), (2, 9), (1, 7)], |_| {}), [PROMOTE], "c has led in vain");
    let d_is_ahead = [(1, 7), (1, 9), (1, 8)];
    assert_eq!(
        recovery(d_is_ahead, |members| members[2].role = Role::Down),
        ["rusd promote --without=e --endpoints=http://d:2379"]
    );
    assert_eq!(
        recovery(d_is_ahead, |members| members[2].damage = Some("diverged".into())),
        ["on e: systemctl stop rusd", "rusd promote --without=e --endpoints=http://d:2379"]
    );
    assert_eq!(
        recovery(d_is_ahead, |members| members[1].listed.0 = MemberRole::Learner),
        [
            "rusd ctl --endpoints=http://d:2379 snapshot save d1.db",
            "rusd promote --endpoints=http://e:2379"
        ]
    );
}

#[test]
fn a_standby_whose_vote_is_in_its_log_is_forced() {
    let steps = recovery([(1, 7), (1, 9), (1, 8)], |members| {
        let voters = Some(["a1", "b1", "c1", "d1"].map(String::from).into());
        members[1].view = Some(View { voters, ..View::default() });
    });
    assert_eq!(steps, ["on d: rusd FLAGS --force-new-cluster"]);
}

#[test]
fn an_outdated_list_does_not_make_a_lost_voter_a_missing_standby() {
    let steps = recovery([(1, 7), (1, 9), (1, 8)], |members| {
        let standbys = Vec::from(["a1", "c1", "e1"].map(String::from));
        members[2].view = Some(View { members: standbys.clone(), standbys, ..View::default() });
    });
    let promote = "rusd promote --without=c --endpoints=http://d:2379,http://e:2379";
    assert_eq!(steps, ["on c: systemctl stop rusd", promote]);
}

#[test]
fn logs_that_are_not_reported_are_not_guessed() {
    let is_starting = |members: &mut [Member]| {
        (members[0].role, members[0].log_end, members[0].committed_index) =
            (Role::Unready, None, None);
    };
    assert_eq!(recovery([(1, 7), (1, 9), (1, 8)], is_starting), [""; 0]);
    // A member of release 0.5.0 reports only its commits, so all are compared by those.
    let is_older =
        |members: &mut [Member]| (members[0].log_end, members[0].committed_index) = (None, Some(6));
    assert_eq!(
        recovery([(1, 7), (1, 9), (1, 8)], is_older),
        ["on c: rusd FLAGS --force-new-cluster"]
    );
}

#[test]
fn commands_reach_the_same_cluster() {
    let mut cluster = three();
    cluster.members.push(member("d", Role::Learner));
    assert_eq!(
        findings(&cluster)[0].next[0].command,
        "rusd ctl --endpoints=http://a:2379 member promote d1"
    );
    // URLs are self-reported, so they may contain anything.
    cluster.members[0].endpoint = Some("http://a;x".into());
    let all: Vec<&Member> = cluster.members[..2].iter().collect();
    let defragment = |has_variable| {
        ConnectionArgs { has_variable, ..ConnectionArgs::default() }.ctl_at(&all, "defrag").command
    };
    assert_eq!(defragment(false), "rusd ctl --endpoints='http://a;x,http://b:2379' defrag");
    assert_eq!(defragment(true), "ETCDCTL_ENDPOINTS='http://a;x,http://b:2379' rusd ctl defrag");
}

#[test]
fn a_line_has_eighty_columns() {
    let mut cluster = three();
    let long = "ip-10-0-1-23.eu-west-1.compute.internal";
    cluster.members[0] = Member {
        name: long.into(),
        behind_entries: Some(123_456),
        db_size_bytes: Some(1_900_000_000),
        disk_free_bytes: Some(999_000_000_000),
        certificate_ends: Some(NOW + 3650 * DAY),
        ..member("a", Role::Leader)
    };
    cluster.members[1] = Member {
        name: "b\u{1b}[2J".into(),
        error: Some("no way ".repeat(30)),
        ..member("b", Role::Down)
    };
    let found = findings(&cluster);
    let text =
        String::from_utf8(show::show(&cluster, &found, NOW, 80).into_bytes()).expect("valid UTF-8");
    for line in text.lines().filter(|line| !line.starts_with("    ")) {
        assert!(line.chars().count() <= 80, "{line}");
        assert!(!line.contains(char::is_control), "{line:?}");
    }
    assert!(
        text.lines()
            .nth(1)
            .is_some_and(|line| line.starts_with("ip-10") && line.contains("…  leader ")),
        "{text}"
    );
    let wide = String::from_utf8(show::show(&cluster, &found, NOW, 200).into_bytes())
        .expect("valid UTF-8");
    assert!(wide.contains(long));
    let well =
        String::from_utf8(show::show(&three(), &[], NOW, 80).into_bytes()).expect("valid UTF-8");
    assert_eq!(
        well,
        "NAME  ROLE      VERSION  BEHIND  SIZE       FREE  CERT  ALARMS\n\
         a     leader    3.7.4    0       20 KiB 0%  -     -     -\n\
         b     follower  3.7.4    0       20 KiB 0%  -     -     -\n\
         c     follower  3.7.4    0       20 KiB 0%  -     -     -\n\
         \nAll is well.\n"
    );
}

#[test]
fn shortened_names_stay_distinct() {
    for pattern in ["https://127.0.0.1:2379#", "https://etcd-#.etcd.default.svc.cluster.local:2379"]
    {
        let mut cluster = three();
        for (number, member) in cluster.members.iter_mut().enumerate() {
            member.name = pattern.replace('#', &number.to_string());
            member.disk_free_bytes = Some(999_000_000_000);
            member.certificate_ends = Some(NOW + 3650 * DAY);
        }
        let text = String::from_utf8(show::show(&cluster, &[], NOW, 80).into_bytes());
        let text = text.expect("valid UTF-8");
        let names = text.lines().skip(1).take(3).map(|line| line.split(' ').next());
        assert_eq!(names.collect::<std::collections::BTreeSet<_>>().len(), 3, "{text}");
    }
}
