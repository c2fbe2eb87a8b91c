//! The audit log has each acknowledged write of its prefixes, and no secret, whatever has happened
//! to its member before.

use crate::cluster::{Cluster, directory, name};
use crate::requests::until_ok_at;
use crate::security::ROOT_PASSWORD;
use crate::world::{Feature, World};
use serde_json::Value;
use std::time::Duration;

const FILE: &str = "audit.log";
const KEY: &str = "lin/audited";
const VALUE: &str = "a value that no log may have";

pub fn add_flags(world: &mut World) {
    if world.has(Feature::Audit) {
        let flags =
            [&*format!("log={FILE}"), "writes=lin/,lease/", "reads=other/"].map(String::from);
        world.flags.extend(flags.map(|flag| format!("--rusd-audit-{flag}")));
    }
}

/// The cluster must be healthy.
pub async fn check(cluster: &Cluster) {
    for seat in cluster.voters().into_iter().filter(|_| cluster.world.has(Feature::Audit)) {
        let revision = until_ok_at(seat, async |client| client.put(KEY, VALUE).await).await;
        // A record waits about 10 ms in memory.
        tokio::time::sleep(Duration::from_millis(300)).await;
        let bytes = std::fs::read(directory(seat).join(FILE)).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let is_it = |line: &str| {
            let record: Value = serde_json::from_str(line).unwrap_or_default();
            record["revision"] == revision && record["keys"][0]["key"] == KEY
        };
        if !text.lines().rev().any(is_it) || text.contains(VALUE) || text.contains(ROOT_PASSWORD) {
            cluster.violation(format!(
                "the audit log of {} lacks a write, or has a secret",
                name(seat)
            ));
        }
    }
}
