//! Maps each remedy to its test. Messages are extracted from the source, so a new remedy without a
//! test is caught.

use std::path::Path;

/// A fragment of each message that advises an action on members or data, and the test that follows
/// it to a healthy cluster.
const FOLLOWED: &[(&str, &str)] = &[
    (
        "is mounted, and that --data-dir is right",
        "clusters/advice/mod.rs a_member_whose_disk_is_not_mounted_finds_its_data_again",
    ),
    (
        "first start a member that has its data with --force-new-cluster",
        "clusters/advice/mod.rs without_a_majority_the_one_with_data_goes_on_first",
    ),
    (
        "replace it (rusd replace {id:x})",
        "clusters/advice/mod.rs a_member_that_has_lost_its_data_is_replaced",
    ),
    ("remove the flag", "clusters/advice/mod.rs a_flag_that_is_no_longer_needed_is_taken_out"),
    ("To rejoin, it must be added first", "clusters/advice/mod.rs a_removed_member_comes_back"),
    (
        "Start the missing voters",
        "clusters/voters.rs a_replacement_that_starts_after_a_second_failure_needs_the_leader",
    ),
    (
        "found data inconsistency with peers",
        "clusters/advice/mod.rs a_member_that_differs_is_replaced",
    ),
    (
        "Replace this member (rusd replace NAME)",
        "clusters/wiped.rs a_damaged_member_gets_the_same_remedy",
    ),
    (
        "or restore from a backup",
        "clusters/advice/mod.rs the_only_member_that_is_damaged_is_restored",
    ),
    (
        "Restore all members, including those that are done",
        "clusters/restored.rs a_second_restore_reuses_neither_revisions_nor_terms",
    ),
    (
        "belongs to an etcd whose database is missing",
        "clusters/advice/mod.rs an_etcd_without_its_database_is_restored",
    ),
    (
        "so only etcd can apply it",
        "beside_etcd/etcd_files/tail.rs an_entry_with_an_unknown_outcome_is_left_to_etcd",
    ),
    (
        "Save a snapshot, and restore it with `rusd restore --members`",
        "beside_etcd/etcd_files/preflight.rs a_restore_asks_if_the_flags_contradict_a_snapshot_of_etcd",
    ),
    (
        "an etcd is running on this database; stop it first",
        "beside_etcd/etcd_files/takeover.rs an_interrupted_start_begins_again_and_a_running_etcd_is_left_alone",
    ),
    (
        "stop it now, and don't start it again",
        "beside_etcd/etcd_files/live.rs members_change_under_load",
    ),
    (
        "restore it with the etcdutl of that version",
        "beside_etcd/etcd_files/upgrade.rs a_cluster_goes_to_the_etcd_before",
    ),
    (
        "or use another member that has its data",
        "clusters/advice/mod.rs a_needlessly_forced_member_starts_without_the_flag",
    ),
    (
        "To remove them anyway, stop them first",
        "clusters/advice/mod.rs a_needlessly_forced_member_starts_without_the_flag",
    ),
    (
        "use the data dir of a voter",
        "clusters/advice/mod.rs in_the_place_of_a_learner_a_voter_goes_on",
    ),
    (
        "belong to another history of this cluster",
        "clusters/advice/mod.rs of_two_histories_the_restored_one_goes_on",
    ),
    (
        "If the data here are the right ones",
        "clusters/advice/mod.rs of_two_histories_the_old_one_goes_on",
    ),
    (
        "does not bootstrap one; start it again",
        "clusters/incarnations.rs a_pod_that_wrongly_bootstrapped_joins_at_its_next_start",
    ),
    (
        "split brain: the data of member",
        "clusters/incarnations.rs \
         a_first_member_that_has_founded_an_empty_cluster_yields_when_the_others_return",
    ),
    (
        "Stop those whose data should not be used",
        "clusters/histories.rs a_member_restored_from_another_backup_waits",
    ),
    (
        "and the leader has others in their place",
        "clusters/advice/mod.rs what_only_one_remembers_is_given_up",
    ),
    ("If its data are the right ones", "clusters/advice/mod.rs what_only_one_remembers_goes_on"),
    ("so keep a copy of this data dir", "clusters/advice/mod.rs what_only_one_remembers_goes_on"),
    (
        "has lost entries that it had acknowledged",
        "clusters/histories.rs a_rolled_back_member_exits_until_it_is_replaced",
    ),
    (
        "Without this file it starts and votes",
        "clusters/advice/mod.rs a_rolled_back_single_member_continues",
    ),
    (
        "but failed to restart itself; start it again",
        "clusters/wiped.rs a_replaced_member_that_reached_no_peer_joins_later",
    ),
    (
        "Start it again to rebuild the index",
        "clusters/advice/mod.rs a_member_rebuilds_its_index_and_compares",
    ),
    (
        "Start it with the version of rusd that wrote it",
        "faults/store_faults/control.rs later_formats_are_refused",
    ),
    (
        "Stop it first, or choose another --data-dir",
        "faults/store_faults/owners.rs a_directory_in_use_is_refused_and_its_holder_goes_on",
    ),
    (
        "this member would remove the others at its next start",
        "clusters/restored.rs stale_member_lists_create_no_second_cluster",
    ),
    (
        "Give it its own --data-dir",
        "faults/store_faults/owners.rs another_members_directory_is_refused",
    ),
    (
        "give each member a unique --name",
        "member/boot/registry.rs members_with_the_same_name_are_refused",
    ),
    ("mount it with locks", "faults/store_faults/shares.rs a_share_without_locks_is_refused"),
    (
        "start with the --wal-dir where it is",
        "faults/store_faults/log_disk.rs a_log_that_is_away_is_waited_for",
    ),
    (
        "to continue with the remaining data",
        "faults/store_faults/log_disk.rs without_a_lost_log_the_only_member_goes_on_with_the_rest",
    ),
    (
        "once without the flag, and then with it",
        "clusters/alone.rs a_survivor_goes_on_with_all_that_was_acknowledged_and_grows_again",
    ),
    (
        "Make room on that disk",
        "faults/store_faults/system.rs a_full_disk_is_reported_at_startup_and_loses_nothing",
    ),
    (
        "free some space, the transfer is retried",
        "member/space/small_disks.rs members_survive_full_disks_and_recover_in_place",
    ),
    ("Let the server write there", "faults/store_faults/system.rs a_read_only_data_dir_is_refused"),
    ("Move the file away", "faults/store_faults/system.rs a_file_for_a_data_dir_is_refused"),
    (
        "no space for further writes: {why}, then `etcdctl alarm disarm`",
        "member/space/quota.rs a_quota_is_kept_and_left_as_with_etcd",
    ),
    (
        "this member's disk is full. Make room on it",
        "member/space/small_disks.rs members_survive_full_disks_and_recover_in_place",
    ),
    (
        "add its successor to the file",
        "../crates/transport/tests/handshakes.rs renewed_files_count_from_the_next_connection_on",
    ),
    ("selects another port", "clusters/advice/mod.rs a_taken_port_is_replaced"),
    ("` unpacks it", "clusters/advice/mod.rs a_backup_is_unpacked_or_copied_once_more"),
    ("Copy it once more", "clusters/advice/mod.rs a_backup_is_unpacked_or_copied_once_more"),
    ("Take an earlier backup", "clusters/advice/mod.rs a_backup_is_unpacked_or_copied_once_more"),
    (
        "it can be restored with that flag",
        "beside_etcd/etcd_files/damaged.rs a_copied_database_is_restored_as_it_says",
    ),
    (
        "start etcd on an empty data directory",
        "beside_etcd/mixed/to_etcd/clusters.rs each_refusal_has_a_way_out",
    ),
    (
        "--force makes it a learner",
        "beside_etcd/mixed/to_etcd/clusters.rs each_refusal_has_a_way_out",
    ),
    ("--force keeps the alarm", "beside_etcd/mixed/to_etcd/clusters.rs each_refusal_has_a_way_out"),
    (
        "Start it until it serves",
        "beside_etcd/mixed/to_etcd/clusters.rs each_refusal_has_a_way_out",
    ),
    (
        "take the mount out of the boot configuration",
        "beside_etcd/mixed/to_etcd/layout.rs mounts_are_refused_until_replaced",
    ),
    (
        "put what it leads to in its place",
        "beside_etcd/mixed/to_etcd/layout.rs links_are_refused_until_replaced",
    ),
    (
        "without --check to correct them",
        "beside_etcd/mixed/to_etcd/halfway.rs a_conversion_of_an_earlier_release_is_corrected",
    ),
    ("A canary raises no alarm", "beside_etcd/mixed/harm.rs raises_no_alarm_without_space"),
    (
        "the canary cannot catch up",
        "beside_etcd/mixed/scripted.rs a_canary_keeps_the_rules_of_raft",
    ),
    (
        "add it again as a learner",
        "beside_etcd/mixed/canary.rs exits_with_damaged_data_and_can_be_replaced",
    ),
    ("the canary stays down", "beside_etcd/mixed/harm.rs restarts_cause_no_endless_transfers"),
    ("belongs to a canary", "beside_etcd/mixed/canary.rs refuses_to_start_by_mistake"),
    (
        "A canary must be added with --learner",
        "beside_etcd/mixed/canary.rs refuses_to_start_by_mistake",
    ),
    ("untested etcd version", "beside_etcd/mixed/canary.rs refuses_an_untested_version"),
    ("the cluster runs rusd", "beside_etcd/mixed/forgotten.rs a_migration_ends_the_canary"),
];

/// Phrases that mark a message as advising an action on members or data.
const REMEDY_PHRASES: &[&str] = &[
    "remove it",
    "remove this",
    "must be removed",
    "restore a",
    "restore it",
    "restore from",
    "be restored with",
    "delete or",
    "wipe",
    "empty data dir",
    "add it",
    "must be added",
    "force-new-cluster",
    "start it",
    "start this",
    "start with",
    "start the ",
    "stop it",
    "stop the",
    "stop all",
    "stop those",
    "once more",
    "is mounted",
    "mount it",
    "choose another",
    "selects another",
    "make room",
    "let the server",
    "remove the flag",
    "free some space",
    "use the data dir of",
    "take an earlier",
    "keep a copy",
    "move the file",
    "unpacks it",
    "its own --data-dir",
    "a unique --name",
    "alarm disarm",
];

/// Messages that only report what happened.
const FACTS: &[&str] = &["the others are permanently removed", "was applied here"];

/// Only server messages are scanned. CLI commands have their help, and `crates/config/src` suggests
/// corrections itself.
const CRATES: [&str; 6] =
    ["src", "crates", "storage/src", "network/src", "crates/transport/src", "crates/etcdfiles/src"];
const OTHER_TEXTS: [&str; 6] = [
    "src/cli",
    "crates/client",
    "crates/health",
    "crates/config/src",
    "crates/doctor/src",
    "crates/frontend/src/metrics",
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the string literals of a source file, excluding its tests.
fn texts(source: &str) -> Vec<String> {
    let source = source.split("#[cfg(test)]").next().unwrap_or_default();
    let lines: Vec<&str> =
        source.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let (source, mut texts, mut open) = (lines.join("\n"), Vec::new(), None::<String>);
    let mut chars = source.chars().peekable();
    while let Some(ch) = chars.next() {
        match (&mut open, ch) {
            (Some(text), '\\') => match chars.next() {
                // A line continuation: skip the next line's indentation.
                Some('\n') => while chars.next_if(|ch| ch.is_whitespace()).is_some() {},
                Some(escaped) => text.push(escaped),
                None => {}
            },
            (Some(_), '"') => texts.extend(open.take()),
            (Some(text), ch) => text.push(ch),
            (None, '"') => open = Some(String::new()),
            // A character literal may hold a quote or a backslash.
            (None, '\'') if chars.peek() == Some(&'"') => drop(chars.next()),
            (None, '\'') if chars.next_if_eq(&'\\').is_some() => drop(chars.next()),
            (None, _) => {}
        }
    }
    texts
}

/// All server messages that advise an action.
fn remedies() -> Vec<(String, String)> {
    let mut all = messages(&CRATES, &OTHER_TEXTS);
    all.retain(|(_, text)| {
        let small = text.to_lowercase();
        small.contains(' ')
            && REMEDY_PHRASES.iter().any(|word| small.contains(word))
            && !FACTS.iter().any(|fact| text.contains(fact))
    });
    all
}

/// The string literals below `folders`, each with its file.
fn messages(folders: &[&str], except: &[&str]) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut open: Vec<_> = folders.iter().map(|folder| root().join(folder)).collect();
    while let Some(path) = open.pop() {
        let name = path.strip_prefix(root()).expect("it is below").display().to_string();
        if except.iter().any(|other| name.starts_with(other)) || name.contains("/tests") {
            continue;
        }
        if path.is_dir() {
            open.extend(
                std::fs::read_dir(&path).expect("it lists").flatten().map(|entry| entry.path()),
            );
        } else if name.ends_with(".rs") {
            let all = texts(&std::fs::read_to_string(&path).expect("it reads"));
            found.extend(all.into_iter().map(|text| (name.clone(), text)));
        }
    }
    found
}

#[test]
fn each_advice_is_followed_by_a_test() {
    let telling = remedies();
    assert!(telling.len() > 30, "{telling:#?}");
    let without: Vec<_> = telling
        .iter()
        .filter(|(_, text)| !FOLLOWED.iter().any(|(part, _)| text.contains(part)))
        .collect();
    assert!(
        without.is_empty(),
        "write a test that does what these say, to the letter, and must end with a healthy \
         cluster. Then name it in FOLLOWED: {without:#?}"
    );
    for (part, test) in FOLLOWED {
        assert!(
            telling.iter().any(|(_, text)| text.contains(part)),
            "no message contains {part:?}"
        );
        let (file, name) = test.split_once(' ').expect("a file and a name");
        let source = std::fs::read_to_string(root().join("tests").join(file))
            .unwrap_or_else(|error| panic!("{file}: {error}"));
        assert!(source.contains(&format!("fn {name}(")), "{file} has no test {name}");
    }
}

/// No member can know what other disks hold.
#[test]
fn no_message_advises_deleting_data() {
    let mut phrases = vec!["must be removed".to_owned(), "rm -r".to_owned()];
    for verb in ["delete", "remove", "wipe", "erase", "empty"] {
        for owner in ["its", "the", "this", "that", "their"] {
            let things = ["data dir", "data-dir", "volume", "directory"];
            phrases.extend(things.map(|thing| format!("{verb} {owner} {thing}")));
        }
    }
    let mut found = messages(&[&CRATES[..], &["crates/ctl/src"]].concat(), &[]);
    found.retain(|(_, text)| phrases.iter().any(|phrase| text.to_lowercase().contains(phrase)));
    assert_eq!(found, [], "say to move it aside");
}

/// A remedy that gives up data must first ask whether the disk is mounted.
#[test]
fn remedies_check_the_mount_before_deleting_data() {
    let sentences = remedies();
    let sentence = |part: &str| {
        sentences
            .iter()
            .find(|(_, text)| text.contains(part))
            .map(|(_, text)| text.clone())
            .expect(part)
    };
    for part in [
        "Replace this member (rusd replace NAME)",
        "has lost its votes and log",
        "whose database is missing",
    ] {
        let text = sentence(part);
        let lost = text
            .find("Replace this")
            .or_else(|| text.find("If its data dir was lost"))
            .or_else(|| text.find("restore a"))
            .expect(part);
        assert!(text.find("is mounted").is_some_and(|asked| asked < lost), "{text}");
    }
}
