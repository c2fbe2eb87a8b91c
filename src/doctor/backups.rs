//! Scheduled backups: whether their directory is usable, and what the running member reports.

use super::target::Target;
use super::{DATA_DIR_TIMEOUT, Finding, blocking, data_dir, disk_hang, probe};
use rusd_ctl::HttpResponse;
use rusd_transport::Dialer;
use rusd_transport::tls::{Connector, Settings};
use std::sync::Arc;

/// Checks `--rusd-backup-dir`, if it is set.
pub async fn check(target: &Target) -> Vec<Finding> {
    let Some(directory) = &target.config.backups.directory else { return Vec::new() };
    let path = std::path::absolute(directory).unwrap_or_else(|_| directory.clone());
    let access = move || {
        let existing = path.ancestors().find(|above| above.exists())?;
        data_dir::check_writable("rusd-backup-dir", &path, existing)
    };
    let finding = match blocking(DATA_DIR_TIMEOUT, access).await {
        None => return disk_hang("backups", directory).findings,
        Some(Some(unusable)) => unusable,
        Some(None) if metrics(target).await.metric("rusd_backup_failing") == Some(1.0) => {
            Finding::error(
                format!("the latest backup to {} has failed or is stuck", directory.display()),
                "`journalctl -u rusd -g 'backup failed'` shows the cause",
            )
        }
        Some(None) => Finding::ok(format!("{} can take backups", directory.display())),
    };
    vec![finding]
}

/// The metrics of the running member; empty if they can't be read.
pub async fn metrics(target: &Target) -> HttpResponse {
    let config = &target.config;
    // The member's own certificate serves as the client's. It need not name the listen address.
    let pair = config.security.clients.settings.pair.clone();
    let settings = Settings { pair, insecure_skip_verify: true, ..Settings::default() };
    let (Some(_), Ok(connector)) = (&target.running, Connector::new(&settings)) else {
        return HttpResponse::default();
    };
    let dialer = Dialer::new(Arc::new(connector));
    let urls =
        [&config.listen_metrics_urls, &config.listen_client_http_urls, &config.listen_client_urls];
    let pages = urls.into_iter().flatten().map(|url| probe::metrics(&dialer, url.as_str()));
    let pages = futures::future::join_all(pages).await;
    let text = pages.into_iter().flatten().max_by_key(String::len).unwrap_or_default();
    HttpResponse { text, date_secs: None }
}
