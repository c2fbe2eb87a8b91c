//! `rusd doctor`: what keeps a member from starting, or from serving well, and what to do about it.
//! It looks before a start, and beside a member that runs.
//!
//! ```text
//! flags -> Patient: who the member is, by its flags and the plain files of its data dir
//!   -> disks, ports, limits, certificates                 \
//!   -> one question to every other member: who are you,    -> findings, each with its next step
//!      what time is it, whom do you know                  /
//! ```
//!
//! Nothing is changed, and no lock is taken: a member that starts at the same moment doesn't
//! notice. Nothing is waited for longer than a few seconds, because a disk or a host that hangs is
//! what people come here with.
//!
//! | file | what |
//! |---|---|
//! | `patient.rs`, `processes.rs` | the member; who holds its lock and its ports |
//! | `place.rs`, `mounts.rs`, `space.rs`, `speed.rs` | the data dir: whose it is, and its disk |
//! | `limits.rs`, `ports.rs`, `hosts.rs` | open files and memory; taken ports; lost names |
//! | `certificates.rs`, `handshake.rs` | the member's certificates, and a handshake with itself |
//! | `calls.rs`, `peers.rs` | a question to another member, and what follows from the answers |
//! | `cluster.rs`, `timing.rs` | flags that contradict the cluster |

mod calls;
mod certificates;
mod cluster;
mod handshake;
mod hosts;
mod limits;
mod mounts;
mod patient;
mod peers;
mod place;
mod ports;
mod processes;
mod space;
mod speed;
mod timing;

use crate::config::{Config, Flags};
use futures::future::join_all;
use patient::Patient;
pub use patient::flags_of_running;
use serde::Serialize;
pub use speed::clean_up;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The time for everything together. Whoever waits for longer takes the doctor for broken.
const LIMIT: Duration = Duration::from_secs(8);
/// The time for the first look at the data dir.
const FIRST_LOOK: Duration = Duration::from_secs(3);

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// It is as it should be.
    Ok,
    /// It works, but somebody should look at it.
    Look,
    /// It keeps the member from starting, or costs data or leaders.
    Wrong,
}

/// One thing that was looked at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// How bad it is.
    pub level: Level,
    /// What was found.
    #[serde(rename = "message")]
    pub text: String,
    /// A command to type, or a flag with its right value. There is one unless all is well.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Numbers for programs.
    #[serde(skip_serializing_if = "serde_json::Map::is_empty")]
    pub values: serde_json::Map<String, serde_json::Value>,
}

impl Finding {
    fn new(level: Level, text: impl Into<String>, next: Option<String>) -> Self {
        Self { level, text: text.into(), next, values: serde_json::Map::new() }
    }

    /// It is as it should be.
    pub fn ok(text: impl Into<String>) -> Self {
        Self::new(Level::Ok, text, None)
    }

    fn look(text: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(Level::Look, text, Some(next.into()))
    }

    fn wrong(text: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(Level::Wrong, text, Some(next.into()))
    }

    fn with(mut self, name: &str, value: impl Into<serde_json::Value>) -> Self {
        self.values.insert(name.into(), value.into());
        self
    }
}

/// A subject with all that was found about it.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// One word or two for the subject.
    pub name: &'static str,
    /// What was found: one line if all is well.
    pub findings: Vec<Finding>,
}

impl Check {
    /// A subject with one thing that is wrong.
    pub fn wrong(name: &'static str, text: impl Into<String>, next: impl Into<String>) -> Self {
        Self { name, findings: vec![Finding::wrong(text, next)] }
    }

    /// The worst of its findings.
    pub fn level(&self) -> Level {
        self.findings.iter().map(|finding| finding.level).max().unwrap_or(Level::Ok)
    }
}

/// What is looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Everything that the flags say.
    All,
    /// Only directories and limits: the flags contradict each other, so nothing else can be known.
    Machine,
}

/// Looks at a member.
pub async fn examine(flags: Flags, config: Config, scope: Scope) -> Vec<Check> {
    let data_dir = config.data_dir.clone();
    let Some(patient) = blocking(FIRST_LOOK, move || Patient::new(flags, config)).await else { return vec![silent("data", &data_dir)] };
    let patient = Arc::new(patient);
    let of_files = |name, look: fn(&Patient) -> Vec<Finding>| {
        let (patient, data_dir) = (patient.clone(), &data_dir);
        async move {
            let found = blocking(LIMIT, move || look(&patient)).await;
            found.map_or_else(|| silent(name, data_dir), |findings| Check { name, findings })
        }
    };
    let of_others = async {
        let asked = peers::ask(&patient).await;
        vec![
            Check { name: "cluster", findings: cluster::check(&patient, &asked).await },
            Check { name: "others", findings: peers::check(&patient, &asked) },
            Check { name: "clock", findings: peers::check_clocks(&asked) },
            Check { name: "timing", findings: timing::check(&patient.config, &asked) },
        ]
    };
    let of_machine = async {
        let looks = join_all([
            of_files("data", place::check),
            of_files("space", space::check),
            of_files("disk", speed::check),
            of_files("limits", limits::check),
        ]);
        looks.await
    };
    let flags = Check { name: "flags", findings: patient.check_flags() };
    let mut all = match scope {
        Scope::Machine => of_machine.await,
        Scope::All if patient.lacks_flags() => [flags].into_iter().chain(of_machine.await).collect(),
        Scope::All => {
            let (machine, ports, certificates, hosts, others) = tokio::join!(
                of_machine,
                of_files("ports", ports::check),
                in_time("certificates", certificates::check(&patient)),
                in_time("names", hosts::check(&patient)),
                async { tokio::time::timeout(LIMIT, of_others).await.unwrap_or_else(|_| vec![late("others")]) },
            );
            [flags].into_iter().chain(machine).chain([ports, certificates, hosts]).chain(others).collect()
        }
    };
    all.retain(|check: &Check| !check.findings.is_empty());
    all
}

async fn in_time(name: &'static str, look: impl Future<Output = Vec<Finding>>) -> Check {
    tokio::time::timeout(LIMIT, look).await.map_or_else(|_| late(name), |findings| Check { name, findings })
}

fn late(name: &'static str) -> Check {
    let text = format!("check timed out after {} s", LIMIT.as_secs());
    Check { name, findings: vec![Finding::look(text, "retry when the host is less busy")] }
}

fn silent(name: &'static str, directory: &Path) -> Check {
    let directory = directory.display();
    Check::wrong(
        name,
        format!("disk hang: access to {directory} timed out"),
        format!("`dmesg | tail` and `findmnt -T {directory}` identify the disk"),
    )
}

/// Does what may hang where it can be left behind; `None` if it takes longer than `limit`.
async fn blocking<T: Send + 'static>(limit: Duration, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    tokio::time::timeout(limit, tokio::task::spawn_blocking(work)).await.ok()?.ok()
}

/// Writes a path for a command that somebody may copy into a shell.
fn word(path: impl Display) -> String {
    let text = path.to_string();
    let is_plain = !text.is_empty() && text.chars().all(|letter| letter.is_alphanumeric() || "/._-+=:,@%".contains(letter));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Writes a size for people.
fn size(bytes: u64) -> String {
    let mib = bytes as f64 / 1_048_576.0;
    match mib {
        ..1024.0 => format!("{mib:.0} MiB"),
        ..10_240.0 => format!("{:.1} GiB", mib / 1024.0),
        _ => format!("{:.0} GiB", mib / 1024.0),
    }
}

/// Writes a short time for people.
fn millis(time: Duration) -> String {
    let millis = time.as_secs_f64() * 1000.0;
    if millis < 10.0 { format!("{millis:.1} ms") } else { format!("{millis:.0} ms") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_for_a_shell() {
        assert_eq!(["/var/lib/a.etcd", "a b", "it's", ""].map(word), ["/var/lib/a.etcd", "'a b'", r"'it'\''s'", "''"]);
    }

    #[test]
    fn numbers_are_short() {
        assert_eq!([5_000_000, 2_147_483_648, 52_000_000_000].map(size), ["5 MiB", "2.0 GiB", "48 GiB"]);
        assert_eq!([40, 1234, 56_789].map(|micros| millis(Duration::from_micros(micros))), ["0.0 ms", "1.2 ms", "57 ms"]);
    }
}
