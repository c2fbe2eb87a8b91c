//! Continuous backup (`--rusd-backup-to`) in a running member. `rusd_backup::continuous` has the
//! archive that it writes.
//!
//! | file | on | job |
//! |---|---|---|
//! | `hold.rs` | all members | holds what is not uploaded, up to a cap |
//! | `times.rs` | all members | samples when entries are applied |
//! | `resume.rs` | a new leader | finds the timeline to continue, or starts one |
//! | `uploader.rs` | the leader | uploads segments |
//! | `history.rs` | all members | cuts a segment from this member's history |
//! | `supply.rs` | followers | uploads what the leader has given up |
//! | `bases.rs` | the leader | checks the chain from the newest base on, and uploads bases |
//! | `window.rs` | the leader | checks the older chain, and applies retention |
//! | `verifier.rs` | all members | polls the leader's progress, and verifies when it asks |
//!
//! With `--rusd-backup-local-bytes`, each member does all of this for its own directory.
//!
//! Nothing here is in the Raft log, and no write ever waits for it.

mod bases;
mod history;
mod hold;
mod resume;
mod status;
mod supply;
mod times;
mod uploader;
mod verifier;
mod window;

pub use hold::{is_copy, is_hold_ending, release_hold, saved_hold};
pub use status::ContinuousBackup;

use crate::Server;
use futures::future::BoxFuture;
use rusd_config::ContinuousConfig;
use std::sync::Arc;
use std::time::Duration;

/// How long a shutdown waits for the last segment.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until cancelled.
pub fn run(server: &Arc<Server>) -> BoxFuture<'_, ()> {
    Box::pin(run_tasks(server))
}

async fn run_tasks(server: &Arc<Server>) {
    let Some(config) = &server.config.backups.continuous else { return };
    let (polled, polls) = tokio::sync::watch::channel(Default::default());
    tokio::join!(
        hold::run(server, config),
        verifier::run(server, config, polled),
        supply::run(server, config, polls),
        lead(server, config)
    );
}

/// Uploads whenever this member is the leader, or for a local backup, has one.
async fn lead(server: &Arc<Server>, config: &ContinuousConfig) {
    loop {
        if server.config.local_backup_bytes.is_none() {
            server.consensus.wait_until_leader().await;
        } else if server.consensus.watch_leader().wait_for(|leader| *leader != 0).await.is_err() {
            return;
        }
        let leadership = server.consensus.believed_leadership();
        let deposed = async {
            while server.consensus.believed_leadership() == leadership {
                tokio::time::sleep(status::TICK).await;
            }
        };
        let tenure = async {
            let uploader = resume::run(server, config, leadership.1).await;
            tokio::join!(uploader.run(), bases::run(&uploader));
        };
        tokio::select! {
            () = deposed => {}
            () = tenure => {}
        }
    }
}

/// Uploads the last changes before a leader without a successor exits. If that fails, they are
/// uploaded after the next start.
pub async fn flush(server: &Server) {
    let (status, me) = (&server.continuous, server.identity.member_id);
    if server.config.backups.continuous.is_none() || status::uploader_id(server) != me {
        return;
    }
    let last = server.state.with_feed(|feed| feed.head().position.index);
    status.request_flush();
    let uploaded = async {
        while status.progress().index < last && !status.progress().is_failing {
            tokio::time::sleep(status::TICK / 4).await;
        }
    };
    let _ = tokio::time::timeout(FLUSH_TIMEOUT, uploaded).await;
}
