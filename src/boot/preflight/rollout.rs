//! With `--rusd-drop-in`, a member that waits for a quorum of rusd lets a rolling update go on.
//!
//! A StatefulSet replaces the next pod only once this one is ready, and this one can serve only
//! once the next runs rusd. So it reports ready before it serves. That costs the etcd members their
//! quorum, and is therefore a promise that the migration will succeed:
//!
//! | check | when |
//! |---|---|
//! | etcd's data and log are imported | before the wait |
//! | tokens, disk space and its own data; only then does it count | once |
//! | HTTP/2 to the peers, equal hashes of the etcd members | before each change to ready |
//! | all members respond with the same list, and etcd serves reads | every second |
//!
//! While a check fails, the member is not ready and the rollout stops. Nothing is converted before
//! the wait ends, so etcd can return.

use super::own_data::OwnData;
use super::{CheckError, peers};
use crate::boot::startup_progress::StartupProgress;
use rusd_config::Config;
use rusd_frontend::http::startup::{Rollout, Startup};
use rusd_migration::takeover::{Survey, TakeOver, TakeOverError};
use rusd_server::access::Tokens;
use rusd_transport::Dialer;
use std::error::Error;
use std::time::Duration;
use tokio::time::sleep;

/// The interval of the checks that take etcd no work.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a failure of the others doubles up to this, because a hash is work for etcd.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Makes the member's own checks, and then keeps its readiness current until it is dropped. It
/// returns only if the member turns out to be removed.
pub async fn report_readiness(
    config: &Config,
    dialer: &Dialer,
    (survey, own): (Survey, &OwnData),
    progress: &StartupProgress,
) -> TakeOverError {
    let probes = &progress.probes;
    let _end = EndOfWait(probes);
    let pause = |error: &dyn Error| {
        let reason = "the rollout must not go on, and etcd can still start on this data dir";
        progress.bootstrap_wait(Some(format!("{reason}: {error}")));
    };
    let mut delay = HEALTH_INTERVAL;
    while let Err(error) = check_own(config, dialer, &survey, own).await {
        pause(&*error);
        match error.downcast_ref() {
            Some(CheckError::TakeOver(TakeOverError::Removed)) => return TakeOverError::Removed,
            // The cluster may be down until this passes.
            Some(CheckError::Unseen { .. }) => sleep(HEALTH_INTERVAL / 4).await,
            _ => {
                sleep(delay).await;
                delay = (delay * 2).min(MAX_RETRY_DELAY);
            }
        }
    }
    own.passed.cancel();
    // With exactly half of the voters, neither program serves until the rollout goes on. With fewer
    // on etcd, the wait is about to end, or says itself why not.
    let voters = survey.voters.len();
    let mut delay = HEALTH_INTERVAL;
    loop {
        let etcds = match peers::check_health(dialer, &survey).await {
            Ok(etcds) if 2 * etcds.len() >= voters => etcds,
            Ok(_) => {
                sleep(HEALTH_INTERVAL).await;
                continue;
            }
            Err(error) => {
                pause(&error);
                sleep(HEALTH_INTERVAL).await;
                continue;
            }
        };
        let check = async {
            if 2 * etcds.len() > voters {
                peers::check(config, dialer, &survey).await?;
            }
            // Hashes may take minutes.
            peers::check_health(dialer, &survey).await
        };
        if let Err(error) = check.await {
            pause(&error);
            sleep(delay).await;
            delay = (delay * 2).min(MAX_RETRY_DELAY);
            continue;
        }
        probes.set_rollout(Rollout::MayContinue);
        progress.bootstrap_wait(Some(
            "the checks have passed, so this member reports ready and the rollout may go on. It \
             serves once a quorum runs rusd; until then etcd can still start on this data dir"
                .into(),
        ));
        let error = until_unhealthy(dialer, &survey).await;
        probes.set_rollout(Rollout::MustPause);
        if let Some(error) = error {
            pause(&error);
        }
    }
}

async fn check_own(
    config: &Config,
    dialer: &Dialer,
    survey: &Survey,
    own: &OwnData,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    Tokens::new(&config.auth_token, config.auth_token_ttl)?;
    TakeOver::new(config).check_room(survey)?;
    Ok(own.check(config, dialer, survey).await?)
}

/// Returns without an error if a quorum has left etcd.
async fn until_unhealthy(dialer: &Dialer, survey: &Survey) -> Option<CheckError> {
    loop {
        sleep(HEALTH_INTERVAL).await;
        match peers::check_health(dialer, survey).await {
            Ok(etcds) if 2 * etcds.len() >= survey.voters.len() => {}
            checked => return checked.err(),
        }
    }
}

/// Makes the probes truthful again, however the wait ends.
struct EndOfWait<'a>(&'a Startup);

impl Drop for EndOfWait<'_> {
    fn drop(&mut self) {
        self.0.set_rollout(Rollout::None);
    }
}
