//! Commands that only look, and mistakes that must be refused. They must end, and the check after
//! each operation shows that they have changed no role.

use super::stays_quiet;
use crate::cluster::{Cluster, client_url, name, names};
use crate::episodes::{Demand, beside};
use crate::operator::{Outcome, Task};
use crate::security;

pub async fn run(cluster: &Cluster) {
    let (members, voter) = (cluster.members(), cluster.pick(&cluster.voters()));
    let (standbys, scheme) = (cluster.standbys(), security::scheme());
    let mut mistakes = vec![
        format!("add m7,m8 --wait=false --peer-urls={scheme}://127.38.0.70:2380"),
        format!("add new --wait=false --peer-urls={scheme}://0.0.0.0:2380"),
        format!("add new --wait=false --peer-urls={}", cluster.peer_url(voter)),
        "replace nobody --wait=false".into(),
        "switch nobody".into(),
    ];
    if !standbys.is_empty() {
        mistakes.push(format!("switch {}", names(&members)));
    }
    // After a fault, the command cannot know that these are mistakes.
    let is_quiet = stays_quiet(cluster, 0.4);
    if is_quiet {
        mistakes = vec![
            format!("add new --wait=false --peer-urls={}", client_url(voter)),
            format!("replace {} --wait=false", name(voter)),
            "promote --yes".into(),
            "promote --dry-run".into(),
        ];
    }
    let looks = [
        "promote --dry-run".into(),
        format!("switch {} --dry-run", name(voter)),
        "status".into(),
        "compare".into(),
        "history other/alive --limit=3".into(),
        "diff --before=2s other/alive".into(),
        "limit list".into(),
    ];
    // A site that is promoted already needs nothing more.
    let is_accepted = |it: Outcome| it.is_success() && !it.output.contains("promoted already");
    let commands = async {
        for _ in 0..2 {
            let endpoints = [cluster.pick(if standbys.is_empty() { &members } else { &standbys })];
            let line = &mistakes[cluster.between(0..mistakes.len())];
            if Task::new(cluster, line, &endpoints).attempt().await.is_some_and(is_accepted) {
                cluster.violation(format!("{line} is not refused"));
            }
            let line: &String = &looks[cluster.between(0..looks.len())];
            Task::new(cluster, line, &members).attempt().await;
        }
    };
    if is_quiet { commands.await } else { beside(cluster, Demand::Progress, commands).await }
}
