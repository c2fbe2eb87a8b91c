//! A cluster of one member beside the main one. No check relies on its history.

use super::wipes::replace_directory;
use crate::cluster::{Cluster, client_url, directory, host, listen_peer_url, wipe};
use crate::requests::{disconnect, until_ok_at};
use crate::{checks, operator, security};
use rusd_sim::protocol::{Command, Machine};
use std::path::PathBuf;

/// No world has so many seats.
pub const SEAT: usize = 59;

pub struct Member<'a> {
    cluster: &'a Cluster,
    flags: Vec<String>,
}

/// An earlier state of the member.
pub struct Saved {
    snapshot: Vec<u8>,
    directory: PathBuf,
}

fn data() -> PathBuf {
    directory(SEAT).join("data")
}

fn identity() -> Vec<String> {
    let url = listen_peer_url(SEAT);
    vec![
        "--name=second".into(),
        format!("--data-dir={}", data().display()),
        format!("--initial-cluster=second={url}"),
        format!("--initial-advertise-peer-urls={url}"),
    ]
}

impl<'a> Member<'a> {
    pub fn start(cluster: &'a Cluster, flag: Option<&str>) -> Self {
        let mut flags = [identity(), security::member_flags(SEAT)].concat();
        if security::has_tls() {
            security::issue_for(SEAT, security::LONG_VALIDITY).install();
            flags.extend(security::trust_flags());
        }
        flags.extend([
            "--log-format=console".into(),
            format!("--listen-client-urls={}", client_url(SEAT)),
            format!("--advertise-client-urls={}", client_url(SEAT)),
            format!("--listen-peer-urls={}", listen_peer_url(SEAT)),
        ]);
        flags.extend(flag.map(String::from));
        wipe(SEAT);
        let member = Self { cluster, flags };
        member.restart();
        member
    }

    fn restart(&self) {
        disconnect(SEAT);
        self.cluster.execute(Command::Start(host(SEAT), Machine::default(), self.flags.clone()));
    }

    pub fn stop(&self) {
        self.cluster.execute(Command::Kill(host(SEAT)));
    }

    pub fn lose_power(&self) {
        println!("FAULT PowerCut of the second cluster");
        self.cluster.execute(Command::PowerCut(host(SEAT)));
        self.restart();
    }

    /// This replaces what was saved before.
    pub async fn save(&self) -> Saved {
        until_ok_at(SEAT, async |client| client.get("any").await).await;
        let snapshot = checks::snapshot(SEAT).await.expect("the member serves");
        let directory = directory(SEAT).join("saved");
        self.stop();
        replace_directory(&data(), &directory);
        self.restart();
        Saved { snapshot, directory }
    }

    /// Restores the snapshot, with or without a bump, or rolls the data directory back.
    pub async fn rewind(&self, saved: &Saved) {
        let bumped = &["--bump-revision=1000000000", "--mark-compacted"][..];
        let restore = self.cluster.pick(&[None, Some(&[][..]), Some(bumped)]);
        println!("FAULT Rewind of the second cluster, by the restore {restore:?}");
        self.stop();
        if let Some(flags) = restore {
            std::fs::remove_dir_all(data()).expect("the real disk works");
            std::fs::write("../second.db", &saved.snapshot).expect("the real disk works");
            let words = ["snapshot", "restore", "../second.db"].iter().chain(flags);
            let arguments = words.map(ToString::to_string).chain(identity()).collect();
            assert!(operator::run(self.cluster, None, arguments).await.is_success());
        } else {
            replace_directory(&saved.directory, &data());
        }
        self.restart();
    }
}
