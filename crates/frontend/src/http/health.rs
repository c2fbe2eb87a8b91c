//! Health checks: `/health`, `/livez` and `/readyz`, for load balancers, kubelet probes and
//! operators. Failures are logged with etcd's messages, because alerts match on them.

use super::plain_text;
use crate::metrics::Metrics;
use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use rusd_config::names::alarm_name;
use rusd_server::consensus::commit_stall::Stall;
use rusd_server::repair::Condition;
use rusd_server::requests::quota;
use rusd_server::{Error, Server};
use rusd_storage::command::Range;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

/// A member whose announced removal has not happened by then is ready again.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// What the health checks need from a member.
pub trait HealthTarget: Send + Sync + 'static {
    /// Returns the types of the active alarms.
    fn alarms(&self) -> Vec<i32>;
    /// Whether a leader is known.
    fn has_leader(&self) -> bool;
    /// Whether the member is a learner.
    fn is_learner(&self) -> bool;
    /// Whether load balancers should stop using it.
    fn is_draining(&self) -> bool {
        false
    }
    /// Why a write would not commit although there is a leader.
    fn stall(&self) -> Option<Stall> {
        None
    }
    /// Whether a NOSPACE alarm is only for low disks, which etcd has no alarm for.
    fn is_alarm_for_disks(&self) -> bool {
        false
    }
    /// The condition of the state.
    fn condition(&self) -> Condition {
        Condition::Intact
    }
    /// Performs a linearizable or serializable read.
    fn read(&self, linearizable: bool) -> impl Future<Output = Result<(), Error>> + Send;
}

impl HealthTarget for Server {
    fn is_draining(&self) -> bool {
        self.drain_requested.lock().is_some_and(|at| at.elapsed() < DRAIN_TIMEOUT)
    }
    fn alarms(&self) -> Vec<i32> {
        quota::alarms(self).into_iter().map(|alarm| alarm.r#type).collect()
    }
    fn has_leader(&self) -> bool {
        self.consensus.status().leader != 0
    }
    fn is_learner(&self) -> bool {
        self.consensus.status().is_learner
    }
    fn stall(&self) -> Option<Stall> {
        self.consensus.stall()
    }
    fn is_alarm_for_disks(&self) -> bool {
        self.quota.alarm_clears_itself()
    }
    fn condition(&self) -> Condition {
        self.repair.condition()
    }
    /// Reads a key. It counts as a range, as in etcd.
    async fn read(&self, linearizable: bool) -> Result<(), Error> {
        if let Some(verdict) = rusd_server::verdict::stopped(self) {
            return Err(Error::CanaryStopped(verdict));
        }
        // A restart cures no damage, so the serializable read of a liveness probe passes.
        if linearizable && !self.condition().is_serving() {
            return Err(Error::Damaged);
        }
        let whole = self.requests.range();
        let caught_up = if linearizable { self.read.linearizable().await } else { Ok(()) };
        let read = || {
            self.measures.keys.ranges.inc();
            let range = Range { key: "a".into(), keys_only: true, limit: 1, ..Default::default() };
            self.state.store().range(&range).map(|_| ()).map_err(Error::from)
        };
        whole.ended(caught_up.and_then(|()| self.requests.reading().ended(read())))
    }
}

/// The state of the health endpoints.
pub struct HealthChecker<M> {
    /// The member that is checked.
    pub member: Arc<M>,
    /// Timeout of a read.
    pub timeout: Duration,
    /// Counts the outcomes.
    pub metrics: Arc<Metrics>,
}

impl<M> Clone for HealthChecker<M> {
    fn clone(&self) -> Self {
        Self { member: self.member.clone(), timeout: self.timeout, metrics: self.metrics.clone() }
    }
}

type Params = Query<Vec<(String, String)>>;

/// Serves the three endpoints, and the individual checks under `/livez` and `/readyz`. Only GET is
/// allowed.
pub fn router<M: HealthTarget>(checks: HealthChecker<M>) -> Router {
    Router::new()
        .route("/health", get(health::<M>))
        .route(
            "/livez",
            get(|State(checks): State<HealthChecker<M>>, params: Params| async move {
                checks.run(&LIVE, LIVE.checks, params).await
            }),
        )
        .route(
            "/readyz",
            get(|State(checks): State<HealthChecker<M>>, params: Params| async move {
                checks.run(&READY, READY.checks, params).await
            }),
        )
        .route(
            "/livez/{name}",
            get(
                |State(checks): State<HealthChecker<M>>,
                 Path(name): Path<String>,
                 params: Params| async move {
                    checks.run_one(&LIVE, &name, params).await
                },
            ),
        )
        .route(
            "/readyz/{name}",
            get(
                |State(checks): State<HealthChecker<M>>,
                 Path(name): Path<String>,
                 params: Params| async move {
                    checks.run_one(&READY, &name, params).await
                },
            ),
        )
        .with_state(checks)
        .layer(axum::middleware::from_fn(only_get))
}

/// Allows only GET, and logs other requests.
async fn only_get(request: Request, next: Next) -> Response {
    let path = request.uri().path().to_owned();
    let response = super::only_get(request, next).await;
    let status_code = response.status().as_u16();
    if response.status() == StatusCode::METHOD_NOT_ALLOWED {
        match path.as_str() {
            "/health" => tracing::warn!(status_code, "/health error"),
            _ => tracing::warn!(path, status_code, "Health request error"),
        }
    }
    response
}

async fn health<M: HealthTarget>(
    State(checks): State<HealthChecker<M>>,
    Query(params): Params,
) -> Response {
    let value = |name: &str| {
        params
            .iter()
            .filter(move |(key, _)| key == name)
            .map(|(_, value)| value.clone())
            .collect::<Vec<_>>()
    };
    let serializable = value("serializable").first().is_some_and(|value| value == "true");
    let reason = checks.unhealthy_reason(serializable, &value("exclude")).await;
    checks.metrics.health.count_health(reason.is_none());
    if let Some(reason) = &reason {
        let status_code = StatusCode::SERVICE_UNAVAILABLE.as_u16();
        tracing::warn!(output = unhealthy(reason), status_code, "/health error");
    }
    page(reason)
}

/// Builds the `/health` response; `reason` is set if unhealthy.
pub fn page(reason: Option<String>) -> Response {
    let Some(reason) = reason else { return r#"{"health":"true","reason":""}"#.into_response() };
    // As in Go, the response is plain text, and an error ends with a newline.
    plain_text(StatusCode::SERVICE_UNAVAILABLE, unhealthy(&reason) + "\n")
}

fn unhealthy(reason: &str) -> String {
    format!("{{\"health\":\"false\",\"reason\":{}}}", serde_json::Value::from(reason))
}

/// One check of /livez and /readyz.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

/// A probe endpoint and its checks.
struct Probe {
    name: &'static str,
    checks: &'static [Check],
}

const LIVE: Probe = Probe { name: "livez", checks: &[Check::SerializableRead] };
const READY: Probe = Probe {
    name: "readyz",
    checks: &[
        Check::DataCorruption,
        Check::SerializableRead,
        Check::LinearizableRead,
        Check::NonLearner,
    ],
};

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }
}

impl<M: HealthTarget> HealthChecker<M> {
    /// Returns why the member is unhealthy, or `None`. Checks alarms, then the leader, then a read.
    async fn unhealthy_reason(&self, serializable: bool, excluded: &[String]) -> Option<String> {
        let alarms = self.member.alarms();
        // This form is a liveness probe, and a restart frees no space.
        let ignores_space = serializable && self.member.is_alarm_for_disks();
        if let Some(alarm) = alarms
            .into_iter()
            .map(alarm_name)
            .filter(|name| !(ignores_space && *name == "NOSPACE"))
            .find(|name| !excluded.iter().any(|excluded| excluded == name))
        {
            tracing::warn!(alarm, "serving /health false due to an alarm");
            return Some(format!("ALARM {alarm}"));
        }
        if !serializable && self.member.condition() != Condition::Intact {
            return Some("DATA DAMAGED".into());
        }
        if !serializable && !self.member.has_leader() {
            tracing::warn!("serving /health false; no leader");
            return Some("RAFT NO LEADER".into());
        }
        let error = self.read(!serializable).await.err()?;
        tracing::warn!(error, "serving /health false; Range fails");
        Some(format!("RANGE ERROR:{error}"))
    }

    /// Reads a key. As in etcd, the error is the message that a client would get.
    async fn read(&self, linearizable: bool) -> Result<(), String> {
        // etcd's linearizable read fails when writes do. Ours needs no disk and no large packet.
        if let Some(stall) =
            self.member.stall().filter(|_| linearizable && self.member.has_leader())
        {
            return Err(format!("writes are stalled: {stall}"));
        }
        match tokio::time::timeout(self.timeout, self.member.read(linearizable)).await {
            Ok(result) => result.map_err(|error| tonic::Status::from(error).message().to_string()),
            Err(_) => Err("context deadline exceeded".into()),
        }
    }

    async fn check(&self, check: Check) -> Result<(), String> {
        match check {
            Check::DataCorruption
                if self.member.alarms().into_iter().any(|alarm| alarm_name(alarm) == "CORRUPT") =>
            {
                Err("alarm activated: CORRUPT".into())
            }
            Check::DataCorruption if !self.member.condition().is_serving() => {
                Err("the state is damaged".into())
            }
            Check::NonLearner if self.member.is_learner() => {
                Err("not supported for learner".into())
            }
            Check::NonLearner if self.member.is_draining() => Err("about to be removed".into()),
            Check::DataCorruption | Check::NonLearner => Ok(()),
            Check::SerializableRead => self.read(false).await,
            Check::LinearizableRead => self.read(true).await,
        }
    }

    async fn run_one(&self, page: &Probe, name: &str, params: Params) -> Response {
        match page.checks.iter().find(|check| check.name() == name) {
            Some(check) => self.run(page, std::slice::from_ref(check), params).await,
            None => super::not_found().await,
        }
    }

    /// Runs some of a probe's checks.
    async fn run(&self, page: &Probe, checks: &[Check], Query(params): Params) -> Response {
        let has = |name: &str, value: Option<&str>| {
            params
                .iter()
                .any(|(key, given)| key == name && value.is_none_or(|value| value == given))
        };
        let mut report = String::new();
        let mut failed = false;
        for check in checks.iter().filter(|check| !has("exclude", Some(check.name()))) {
            let outcome = self.check(*check).await;
            self.metrics.health.count_check(page.name, check.name(), outcome.is_ok());
            match outcome {
                Ok(()) => report.push_str(&format!("[+]{} ok\n", check.name())),
                Err(error) => {
                    failed = true;
                    report.push_str(&format!("[-]{} failed: {error}\n", check.name()));
                }
            }
        }
        let unknown = params.iter().filter(|(key, given)| {
            key == "exclude" && page.checks.iter().all(|check| check.name() != given)
        });
        let unknown: Vec<String> = unknown.map(|(_, given)| format!("{given:?}")).collect();
        if !unknown.is_empty() {
            tracing::warn!(
                missing_health_checks = unknown.join(","),
                "some health checks cannot be excluded"
            );
        }
        if failed {
            let status_code = StatusCode::SERVICE_UNAVAILABLE.as_u16();
            // A gateway asks for this every second, and a standby is no error.
            if !matches!(checks, [Check::NonLearner]) {
                tracing::error!(
                    path = format!("/{}", page.name),
                    reason = report,
                    status_code,
                    "Health check error"
                );
            }
            report.push('\n');
            return plain_text(StatusCode::SERVICE_UNAVAILABLE, report);
        }
        if !has("verbose", None) {
            report.clear();
        }
        report.push_str("ok\n");
        plain_text(StatusCode::OK, report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;
    use tower::ServiceExt;

    #[derive(Default)]
    struct Fake {
        alarms: Vec<i32>,
        leaderless: bool,
        learner: bool,
    }

    impl HealthTarget for Fake {
        fn alarms(&self) -> Vec<i32> {
            self.alarms.clone()
        }
        fn has_leader(&self) -> bool {
            !self.leaderless
        }
        fn is_learner(&self) -> bool {
            self.learner
        }
        async fn read(&self, linearizable: bool) -> Result<(), Error> {
            if linearizable && self.leaderless { Err(Error::LeaderChanged) } else { Ok(()) }
        }
    }

    async fn get_path(fake: Fake, uri: &str) -> (u16, String) {
        let checks = HealthChecker {
            member: Arc::new(fake),
            timeout: Duration::from_secs(7),
            metrics: Arc::default(),
        };
        let request =
            axum::http::Request::get(uri).body(axum::body::Body::empty()).expect("a request");
        let response = router(checks).oneshot(request).await.expect("a router is infallible");
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.expect("a short body").to_bytes();
        (status, String::from_utf8(body.to_vec()).expect("text"))
    }

    fn reply(status: u16, text: &str) -> (u16, String) {
        (status, text.to_string())
    }

    #[tokio::test]
    async fn health_checks_alarms_then_the_leader() {
        let nospace = || Fake { alarms: vec![1], ..Fake::default() };
        let leaderless = || Fake { leaderless: true, ..Fake::default() };
        let healthy = reply(200, r#"{"health":"true","reason":""}"#);
        assert_eq!(get_path(Fake::default(), "/health").await, healthy);
        assert_eq!(
            get_path(nospace(), "/health").await,
            reply(503, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n")
        );
        assert_eq!(get_path(nospace(), "/health?exclude=NOSPACE").await, healthy);
        assert_eq!(
            get_path(leaderless(), "/health").await,
            reply(503, "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n")
        );
        assert_eq!(get_path(leaderless(), "/health?serializable=true").await, healthy);
    }

    #[tokio::test]
    async fn livez_and_readyz_report_failed_checks() {
        let leaderless = || Fake { leaderless: true, ..Fake::default() };
        assert_eq!(get_path(leaderless(), "/livez").await, reply(200, "ok\n"));
        assert_eq!(
            get_path(leaderless(), "/livez?verbose").await,
            reply(200, "[+]serializable_read ok\nok\n")
        );
        let (status, text) = get_path(leaderless(), "/readyz").await;
        assert_eq!(status, 503);
        assert!(
            text.contains("[-]linearizable_read failed: etcdserver: leader changed\n"),
            "{text}"
        );
        assert_eq!(
            get_path(leaderless(), "/readyz?exclude=linearizable_read").await,
            reply(200, "ok\n")
        );
        assert_eq!(get_path(leaderless(), "/readyz/data_corruption").await, reply(200, "ok\n"));
        assert_eq!(get_path(leaderless(), "/readyz/nonsense").await.0, 404);
        let corrupt = Fake { alarms: vec![2], learner: true, ..Fake::default() };
        let (_, text) = get_path(corrupt, "/readyz").await;
        assert!(text.contains("[-]data_corruption failed: alarm activated: CORRUPT\n"), "{text}");
        assert!(text.contains("[-]non_learner failed: not supported for learner\n"), "{text}");
        assert_eq!(
            get_path(Fake { alarms: vec![1], ..Fake::default() }, "/readyz").await.0,
            200,
            "NOSPACE doesn't matter"
        );
    }
}
