//! Layering rules: which module may depend on which.

use crate::PRODUCT;
use crate::source::{code, read, root, sources, without_tests};

/// The files of `roots` that use `word` outside comments, except for those below `allowed`.
fn users(roots: &[&str], word: &str, allowed: &[&str]) -> Vec<String> {
    let all = roots.iter().flat_map(|root| sources(root));
    let using = all.filter(|(_, text)| code(text).any(|line| line.contains(word)));
    using
        .map(|(path, _)| path)
        .filter(|path| !allowed.iter().any(|prefix| path.starts_with(prefix)))
        .collect()
}

#[test]
fn only_the_engine_knows_sled() {
    assert_eq!(users(&PRODUCT, "sled::", &["storage/src/engine/"]), Vec::<String>::new());
}

#[test]
fn openraft_is_named_in_few_places() {
    let allowed = [
        "storage/src/raft/",
        "network/src/",
        "crates/canary/src/follower.rs",
        "crates/logging/src/raft_targets.rs",
        "crates/server/src/consensus/",
        "crates/server/src/requests/propose/leader.rs",
        "crates/server/src/requests/read.rs",
    ];
    assert_eq!(users(&PRODUCT, "openraft::", &allowed), Vec::<String>::new());
}

/// etcd trusts a learner completely, so all that a canary can send is listed in one file.
#[test]
fn only_one_file_of_the_canary_writes_to_etcd() {
    for (path, text) in sources("crates/canary/src") {
        let forbidden: &[&str] = if path.ends_with("/outbound.rs") {
            &["GONE", "FORBIDDEN", "from_u16"]
        } else {
            &["encode", "IntoResponse", "Request::post", "Request::builder", ".route(", "trigger()"]
        };
        for word in forbidden {
            assert!(!code(without_tests(&text)).any(|line| line.contains(word)), "{path}: {word}");
        }
    }
}

/// Keeps it easy to see which tasks a member runs, on which threads, and what stops them.
#[test]
fn tasks_that_live_as_long_as_a_member_start_in_one_file() {
    let others = [
        "src/boot/tasks.rs",
        // Ports and signals.
        "src/boot/listeners.rs",
        "src/boot/signals.rs",
        "src/boot/mod.rs",
        "src/boot/process.rs",
        "src/boot/waiting_pod.rs",
        // One-off tasks: starting elections, proposing an entry, finishing a ReadIndex batch,
        // querying the status of peers.
        "crates/server/src/consensus/start.rs",
        "crates/server/src/leases/",
        "crates/server/src/overview.rs",
        "crates/server/src/requests/propose/pending.rs",
        "crates/server/src/requests/read.rs",
        // Tests.
        "crates/server/src/consensus/peer_diagnosis.rs",
        "crates/watch/src/tests",
    ];
    for word in ["tokio::spawn(", ".spawn("] {
        assert_eq!(
            users(&["src/boot", "crates/server/src", "crates/watch/src"], word, &others),
            Vec::<String>::new(),
            "{word}"
        );
    }
}

#[test]
fn storage_knows_neither_clients_nor_peers() {
    for word in ["tonic::", "etcdserverpb", "rusd_network", "std::env::", "SystemTime", "rand::"] {
        assert_eq!(users(&["storage/src"], word, &[]), Vec::<String>::new(), "{word}");
    }
}

#[test]
fn etcds_files_are_read_without_knowing_who_reads_them() {
    for word in ["rusd_storage", "rusd_network", "rusd_transport", "tokio", "tonic"] {
        assert_eq!(users(&["crates/etcdfiles/src"], word, &[]), Vec::<String>::new(), "{word}");
    }
    assert_eq!(
        users(
            &["src", "crates", "storage/src", "network/src"],
            "rusd_etcdfiles",
            &[
                "crates/backup/src/",
                "crates/etcdfiles/",
                "crates/migration/src/",
                "crates/snapshot/src/",
                "crates/canary/src/",
                "src/boot/live_takeover.rs",
                "src/boot/preflight/",
                "crates/frontend/src/grpc/snapshot.rs"
            ]
        ),
        Vec::<String>::new()
    );
}

#[test]
fn the_engine_and_the_parts_of_the_state_look_only_down() {
    for (part, words) in [
        (
            "storage/src/engine",
            &["crate::mvcc", "crate::apply", "crate::raft", "crate::statelog"][..],
        ),
        ("storage/src/mvcc", &["crate::apply", "crate::raft", "crate::lessor", "crate::cluster"]),
        ("storage/src/lessor", &["crate::apply", "crate::raft", "crate::mvcc", "crate::cluster"]),
        ("storage/src/cluster", &["crate::apply", "crate::raft", "crate::mvcc", "crate::lessor"]),
        (
            "storage/src/auth",
            &["crate::apply", "crate::raft", "crate::mvcc", "crate::lessor", "crate::cluster"],
        ),
        (
            "storage/src/limits",
            &["crate::apply", "crate::raft", "crate::mvcc", "crate::lessor", "crate::cluster"],
        ),
    ] {
        for word in words {
            assert_eq!(users(&[part], word, &[]), Vec::<String>::new(), "{part} uses {word}");
        }
    }
}

/// All other modules use the log's types, so it must not depend on any of them.
#[test]
fn commands_and_basic_types_know_no_other_module_of_storage() {
    let others = |folder: &str, allowed: &[&str]| {
        let mut used = Vec::new();
        for (path, text) in sources(folder) {
            for name in code(&text).flat_map(|line| line.split("crate::").skip(1)).map(first_name) {
                if !allowed.contains(&name) {
                    used.push(format!("{path} uses {name}"));
                }
            }
        }
        used
    };
    assert_eq!(others("storage/src/command", &["command", "error", "types"]), Vec::<String>::new());
    assert_eq!(others("storage/src/types.rs", &[]), Vec::<String>::new());
}

#[test]
fn every_file_says_its_idea() {
    let silent =
        PRODUCT.iter().flat_map(|root| sources(root)).filter(|(_, text)| !text.starts_with("//!"));
    assert_eq!(silent.map(|(path, _)| path).collect::<Vec<_>>(), Vec::<String>::new());
}

#[test]
fn nothing_is_left_unbuilt() {
    for word in ["todo!(", "unimplemented!("] {
        assert_eq!(users(&PRODUCT, word, &[]), Vec::<String>::new(), "{word}");
    }
}

/// They panic on a closed pipe (as with `head`), and the process then exits with the wrong code.
#[test]
fn nobody_prints_what_may_have_no_reader() {
    for word in ["println!(", "print!("] {
        let all = PRODUCT
            .iter()
            .flat_map(|root| sources(root))
            .filter(|(path, _)| !path.contains("/tests"));
        let using =
            all.filter(|(_, text)| code(without_tests(text)).any(|line| line.contains(word)));
        assert_eq!(using.map(|(path, _)| path).collect::<Vec<_>>(), Vec::<String>::new(), "{word}");
    }
}

/// The layers inside a crate, lowest first. Cargo enforces those between crates.
const LAYERS: [(&str, &[&str]); 2] =
    [("src", &["boot", "member", "cli"]), ("crates/frontend/src", &["metrics", "grpc", "http"])];

fn first_name(path: &str) -> &str {
    path.split(|letter: char| !letter.is_alphanumeric() && letter != '_')
        .next()
        .expect("the first part")
}

#[test]
fn modules_use_only_lower_layers() {
    for (root, layers) in LAYERS {
        for (level, layer) in layers.iter().enumerate() {
            for higher in &layers[level + 1..] {
                let mut upwards = users(&[root], &format!("crate::{higher}"), &[]);
                upwards.retain(|path| path.starts_with(&format!("{root}/{layer}")));
                assert_eq!(upwards, Vec::<String>::new(), "they use {higher}");
            }
        }
    }
    let access = users(&["crates/server/src"], "crate::access", &["crates/server/src/access"]);
    assert_eq!(access, Vec::<String>::new());
}

/// So the model checker can run them.
#[test]
fn the_rules_of_membership_are_pure() {
    for word in ["tokio", "tonic", "Instant", "SystemTime", "std::fs", "Mutex", "Atomic"] {
        assert_eq!(users(&["network/src/membership"], word, &[]), Vec::<String>::new(), "{word}");
    }
}

#[test]
fn the_top_level_layout_is_complete() {
    let required =
        ["Cargo.toml", "build.rs", "proto", "src", "storage", "network", "tests", ".github"];
    assert_eq!(
        required.into_iter().filter(|name| !root().join(name).exists()).collect::<Vec<_>>(),
        [""; 0]
    );
    // Otherwise Cargo reruns it, and rebuilds the server, after every change in the repository.
    assert!(read("build.rs").contains("cargo::rerun-if-changed="));
}

/// `cargo vendor` copies each crate's own folder, and features apply to the whole program.
#[test]
fn the_library_is_a_harmless_dependency() {
    let crates = std::fs::read_dir(root().join("crates")).expect("it lists").flatten();
    for manifest in crates.map(|entry| entry.path().join("Cargo.toml")) {
        let text = std::fs::read_to_string(&manifest).expect("it reads");
        assert!(!text.contains("\nbuild = ") && !text.contains("max_level"), "{manifest:?}");
    }
    for line in read("Cargo.toml").lines().filter(|line| line.contains("max_level")) {
        assert!(line.starts_with("cli = "), "{line}");
    }
}

/// A file with the default mode is readable by everyone until somebody restricts it. The store's
/// own files are inside a private directory, and the log is meant to be read.
#[test]
fn files_are_created_private() {
    let allowed = ["storage/src/engine/", "crates/sys/", "crates/logging/src/log_file.rs"];
    for (path, text) in PRODUCT.iter().flat_map(|root| crate::source::product(root)) {
        let code = text.split("#[test]").next().unwrap_or_default();
        let is_open = code.split(';').any(|statement| {
            ["File::create", ".create(true)", ".create_new(true)"]
                .iter()
                .any(|it| statement.contains(it))
                && !statement.contains("private_file()")
        });
        assert!(
            !is_open || allowed.iter().any(|prefix| path.starts_with(prefix)),
            "{path}: use rusd_sys::private_file"
        );
    }
}

/// Code that tests one flag of a record treats alike the roles that it has not considered.
#[test]
fn a_members_role_is_read_through_its_type() {
    let roots = [
        "src/boot",
        "storage/src",
        "network/src",
        "crates/server/src",
        "crates/backup/src",
        "crates/snapshot/src",
        "crates/frontend/src",
    ];
    for (path, text) in roots.iter().flat_map(|root| sources(root)) {
        for holder in ["record", "member"] {
            for flag in ["is_learner", "pending_voter", "is_standby"] {
                // These have etcd's form of a record, and a method by that name.
                let allowed =
                    ["crates/snapshot/src/contents.rs", "crates/frontend/src/http/health.rs"];
                let word = format!("{holder}.{flag}");
                let is_used = code(&text).any(|line| line.contains(&word));
                assert!(
                    !is_used || allowed.contains(&&path[..]),
                    "{path}: use `role()`, not {word}"
                );
            }
        }
    }
}
