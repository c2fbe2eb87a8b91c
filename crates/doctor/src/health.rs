//! The health checks of `rusd status`, through the running member.

use super::target::Target;
use super::{Check, Finding, probe, running};
use rusd_ctl::HttpResponse;
use rusd_ops::status;
use rusd_transport::Dialer;
use rusd_transport::tls::{Connector, Settings};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Below the timeout of the other checks.
const TIMEOUT: Duration = Duration::from_secs(7);

/// Returns the findings about backups, and the check with all others.
pub async fn check(target: &Target) -> (Vec<Finding>, Check) {
    let mut backups = Vec::new();
    let mut health = Check { name: "health", findings: Vec::new() };
    if target.running.is_none() {
        return (backups, health);
    }
    let config = &target.config;
    let connection = running::connection(config);
    let (cluster, page) = tokio::join!(
        timeout(TIMEOUT, status::check(&connection, std::env::vars_os())),
        timeout(TIMEOUT, metrics(target))
    );
    let cluster = cluster.unwrap_or_else(|_| Err(status::CheckError("timed out".into())));
    let mut found = cluster.unwrap_or_else(|status::CheckError(why)| {
        let text = format!("only this member's metrics were checked: {why}");
        health.findings.push(Finding::warning(text, "`rusd status` checks the cluster"));
        Vec::new()
    });
    // The metrics need no password, and may be on another port.
    let page = page.unwrap_or_default();
    let mut own = status::check_metrics(&config.name, connection.endpoints.first().cloned(), &page);
    own.retain(|finding| found.iter().all(|known| known.name != finding.name));
    found.extend(own);
    let continuous = status::describe_continuous_backup(&page);
    backups.extend(continuous.map(|state| Finding::ok(format!("continuous backup: {state}"))));
    for finding in &found {
        let list =
            if finding.name.contains("backup") { &mut backups } else { &mut health.findings };
        list.push(convert(finding));
    }
    if found.is_empty() && health.findings.is_empty() {
        health.findings.push(Finding::ok("the cluster passes the checks of `rusd status`"));
    }
    (backups, health)
}

fn convert(finding: &status::Finding) -> Finding {
    let step = |step: &status::Step| match &step.on {
        Some(member) => format!("`{}` on {member}", step.command),
        None => format!("`{}`", step.command),
    };
    let steps: Vec<String> = finding.next.iter().map(step).collect();
    let next = if steps.is_empty() { "`rusd status`".into() } else { steps.join(", then ") };
    // An election in progress is no error.
    let converted = if finding.is_critical() && finding.name != "no_leader" {
        Finding::error(&finding.text, next)
    } else {
        Finding::warning(&finding.text, next)
    };
    converted.with("finding", finding.name)
}

/// The metrics of the running member; empty if they can't be read.
async fn metrics(target: &Target) -> HttpResponse {
    let config = &target.config;
    // The member's own certificate serves as the client's. It need not name the listen address.
    let pair = config.security.clients.settings.pair.clone();
    let settings = Settings { pair, insecure_skip_verify: true, ..Settings::default() };
    let Ok(connector) = Connector::new(&settings) else {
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
