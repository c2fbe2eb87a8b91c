//! `rusd doctor`: preflight checks and diagnostics. Finds what keeps a member from starting or from
//! performing well, and gives a remedy for each finding. Runs before startup or next to a running
//! member.
//!
//! ```text
//! flags -> Target: the member's identity, from its flags and the plain files in its data dir
//!   -> disks, ports, limits, certificates             \
//!   -> one probe per peer: cluster ID, clock,          -> findings, each with a remedy
//!      member list                                    /
//! ```
//!
//! The checks change nothing and take no lock, so a member that starts concurrently is unaffected.
//! Every wait times out after a few seconds, because a hung disk or host is a common reason to run
//! them.
//!
//! | file | checks |
//! |---|---|
//! | `target.rs`, `processes.rs` | the member; which process holds its lock and ports |
//! | `data_dir.rs`, `mounts.rs` | ownership, contents and file system of the data directory |
//! | `space.rs`, `fsync_latency.rs` | its disk |
//! | `limits.rs`, `ports.rs`, `hosts.rs` | open files and memory; ports in use; DNS |
//! | `certificates.rs`, `handshake.rs` | certificates, and a loopback TLS handshake |
//! | `probe.rs`, `peers.rs` | peer reachability and clock skew |
//! | `cluster.rs`, `timing.rs` | flags that contradict the cluster |
//! | `quorum.rs` | loss of quorum; members of `--initial-cluster` that form another cluster |
//! | `backups.rs`, `continuous.rs` | scheduled and continuous backups |
//! | `running.rs`, `health.rs` | the running member; the checks of `rusd status` on its cluster |

mod backups;
mod certificates;
mod cluster;
mod continuous;
mod data_dir;
mod fsync_latency;
mod handshake;
mod health;
mod hosts;
mod limits;
mod mounts;
mod peers;
mod ports;
mod probe;
mod quorum;
mod running;
mod space;
mod target;
mod timing;

pub use fsync_latency::clean_up;
use futures::future::join_all;
pub use running::{DiscoveryError, RunningMember};
use rusd_config::{Config, Flags};
use rusd_gocompat::shell_quote;
use serde::Serialize;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use target::Target;

/// Timeout for the checks, which run concurrently. Any longer and the command would seem hung.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for the first read of the data directory.
const DATA_DIR_TIMEOUT: Duration = Duration::from_secs(3);

/// Severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// No problem.
    Ok,
    /// A warning: the member works, but needs attention.
    #[serde(rename = "look")]
    Warning,
    /// An error: it prevents startup, or risks data loss or leader changes.
    #[serde(rename = "wrong")]
    Error,
}

/// One result of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Severity.
    pub level: Level,
    /// What was found.
    #[serde(rename = "message")]
    pub text: String,
    /// The remedy: a command, or a flag with its correct value. Present unless the level is `Ok`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Machine-readable measurements.
    #[serde(skip_serializing_if = "serde_json::Map::is_empty")]
    pub values: serde_json::Map<String, serde_json::Value>,
}

impl Finding {
    fn new(level: Level, text: impl Into<String>, next: Option<String>) -> Self {
        Self { level, text: text.into(), next, values: serde_json::Map::new() }
    }

    /// No problem.
    pub fn ok(text: impl Into<String>) -> Self {
        Self::new(Level::Ok, text, None)
    }

    /// A problem that does not keep the member from working.
    pub fn warning(text: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(Level::Warning, text, Some(next.into()))
    }

    fn error(text: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(Level::Error, text, Some(next.into()))
    }

    fn with(mut self, name: &str, value: impl Into<serde_json::Value>) -> Self {
        self.values.insert(name.into(), value.into());
        self
    }
}

/// A named check with its findings.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// Short name of the check.
    pub name: &'static str,
    /// Its findings; a single one if the check passed.
    pub findings: Vec<Finding>,
}

impl Check {
    /// Creates a check with a single error.
    pub fn error(name: &'static str, text: impl Into<String>, next: impl Into<String>) -> Self {
        Self { name, findings: vec![Finding::error(text, next)] }
    }

    /// The highest severity among its findings.
    pub fn level(&self) -> Level {
        self.findings.iter().map(|finding| finding.level).max().unwrap_or(Level::Ok)
    }
}

/// Which checks to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All checks.
    All,
    /// Only directories and resource limits, because the flags are inconsistent.
    Machine,
}

/// Runs the checks for a member.
pub async fn run_checks(flags: Flags, config: Config, scope: Scope) -> Vec<Check> {
    let data_dir = config.data_dir.clone();
    let Some(target) = blocking(DATA_DIR_TIMEOUT, move || Target::new(flags, config)).await else {
        return vec![disk_hang("data", &data_dir)];
    };
    let target = Arc::new(target);
    let blocking_check = |name, check: fn(&Target) -> Vec<Finding>| {
        let (target, data_dir) = (target.clone(), &data_dir);
        async move {
            let found = blocking(CHECK_TIMEOUT, move || check(&target)).await;
            found.map_or_else(|| disk_hang(name, data_dir), |findings| Check { name, findings })
        }
    };
    let peer_checks = async {
        let ((probes, members), unknown) =
            tokio::join!(peers::probe_all(&target), quorum::probe_unknown(&target));
        let mut findings = quorum::check(&target, &probes, &members);
        findings.extend(quorum::check_split(&target, &unknown, &members));
        findings.extend(cluster::check(&target, &probes).await);
        vec![
            Check { name: "cluster", findings },
            Check { name: "others", findings: peers::check(&target, &probes) },
            Check { name: "clock", findings: peers::check_clocks(&probes) },
            Check { name: "timing", findings: timing::check(&target.config, &probes) },
        ]
    };
    let host_checks = async {
        let pending = join_all([
            blocking_check("data", data_dir::check),
            blocking_check("space", space::check),
            blocking_check("disk", fsync_latency::check),
            blocking_check("limits", limits::check),
        ]);
        pending.await
    };
    let flags = Check { name: "flags", findings: target.check_flags() };
    let mut all = match scope {
        Scope::Machine => host_checks.await,
        Scope::All if target.lacks_flags() => {
            [flags].into_iter().chain(host_checks.await).collect()
        }
        Scope::All => {
            let ((reported, health), machine, ports, certificates, hosts, mut backups, others) = tokio::join!(
                health::check(&target),
                host_checks,
                blocking_check("ports", ports::check),
                with_timeout("certificates", certificates::check(&target)),
                with_timeout("names", hosts::check(&target)),
                with_timeout("backups", async {
                    let (local, continuous) =
                        tokio::join!(backups::check(&target), continuous::check(&target));
                    local.into_iter().chain(continuous).collect()
                }),
                async {
                    tokio::time::timeout(CHECK_TIMEOUT, peer_checks)
                        .await
                        .unwrap_or_else(|_| vec![timed_out("others")])
                },
            );
            backups.findings.extend(reported);
            [flags]
                .into_iter()
                .chain(machine)
                .chain([ports, certificates, hosts, backups])
                .chain(others)
                .chain([health])
                .collect()
        }
    };
    all.retain(|check: &Check| !check.findings.is_empty());
    all
}

async fn with_timeout(name: &'static str, check: impl Future<Output = Vec<Finding>>) -> Check {
    tokio::time::timeout(CHECK_TIMEOUT, check)
        .await
        .map_or_else(|_| timed_out(name), |findings| Check { name, findings })
}

fn timed_out(name: &'static str) -> Check {
    let text = format!("check timed out after {} s", CHECK_TIMEOUT.as_secs());
    Check { name, findings: vec![Finding::warning(text, "retry when the host is less busy")] }
}

fn disk_hang(name: &'static str, directory: &Path) -> Check {
    let directory = directory.display();
    Check::error(
        name,
        format!("disk hang: access to {directory} timed out"),
        format!("`dmesg | tail` and `findmnt -T {directory}` identify the disk"),
    )
}

/// Runs `work` on a blocking thread that is abandoned if it hangs; `None` if it exceeds `limit`.
async fn blocking<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    tokio::time::timeout(limit, tokio::task::spawn_blocking(work)).await.ok()?.ok()
}

/// Formats a size in MiB or GiB.
fn size(bytes: u64) -> String {
    let mib = bytes as f64 / 1_048_576.0;
    match mib {
        ..1024.0 => format!("{mib:.0} MiB"),
        ..10_240.0 => format!("{:.1} GiB", mib / 1024.0),
        _ => format!("{:.0} GiB", mib / 1024.0),
    }
}

/// Formats a short duration in ms.
fn millis(time: Duration) -> String {
    let millis = time.as_secs_f64() * 1000.0;
    if millis < 10.0 { format!("{millis:.1} ms") } else { format!("{millis:.0} ms") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short() {
        assert_eq!(
            [5_000_000, 2_147_483_648, 52_000_000_000].map(size),
            ["5 MiB", "2.0 GiB", "48 GiB"]
        );
        assert_eq!(
            [40, 1234, 56_789].map(|micros| millis(Duration::from_micros(micros))),
            ["0.0 ms", "1.2 ms", "57 ms"]
        );
    }
}
