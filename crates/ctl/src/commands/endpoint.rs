//! Per-endpoint commands: `endpoint health`, `endpoint status`, `endpoint hashkv`, `defrag`.

use crate::Invocation;
use crate::client::{Client, PERMISSION_DENIED, RpcError, client, client_of, connector, method};
use crate::exit::{Exit, FAILED, Outcome, fail};
use crate::log;
use crate::pb::{
    AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, HashKvRequest,
    HashKvResponse, RangeRequest, StatusResponse,
};
use crate::print::{Fields, Format, OutputBuffer, Printer, stderr_line, stdout, table};
use crate::settings::Settings;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rusd_client::http1;
use rusd_gocompat::{format_duration, format_size};
use serde::Serialize;
use tokio::time::{Instant, timeout};

/// The key that the health check reads. It need not exist.
const HEALTH_KEY: &[u8] = b"health";

/// Returns the given endpoints, or with `--cluster` the client URLs of all members.
pub async fn endpoints(call: &Invocation, settings: &Settings) -> Outcome<Vec<String>> {
    if !call.flags.bool("cluster") {
        return Ok(settings.endpoints.clone());
    }
    let failed = |error: String| {
        Exit::Error(
            FAILED,
            format!("failed to fetch endpoints from etcd cluster member list: {error}"),
        )
    };
    let members = client(settings)
        .await?
        .members(true, settings.deadline())
        .await
        .map_err(|failure| failed(failure.to_string()))?;
    Ok(members.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

/// Formats one endpoint's result for the simple format.
type Simple<T> = dyn Fn(&mut OutputBuffer, &T);

/// Prints the result of each endpoint. An empty result is `null` in JSON, and just the header in a
/// table.
fn print<T: Serialize>(
    printer: Printer,
    found: &[T],
    header: &[&str],
    row: impl Fn(&T) -> Vec<String>,
    fields: impl Fn(&mut Fields, &T),
    simple: Option<&Simple<T>>,
) -> Outcome {
    if printer.format == Format::Table {
        table(header, &found.iter().map(row).collect::<Vec<_>>());
        return Ok(());
    }
    let list = |text: &mut OutputBuffer| {
        for one in found {
            match simple {
                Some(simple) => simple(text, one),
                None => text.line(row(one).join(", ")),
            }
        }
    };
    let fields = |written: &mut Fields| found.iter().for_each(|one| fields(written, one));
    printer.print(
        &(!found.is_empty()).then_some(found),
        || Format::Protobuf.unsupported(),
        list,
        Some(fields),
    )
}

#[derive(Serialize)]
pub struct Health {
    endpoint: String,
    pub health: bool,
    took: String,
    #[serde(skip)]
    is_waiting: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    error: String,
}

pub async fn health(mut call: Invocation) -> Outcome {
    let settings = call.settings().await?;
    let endpoints = endpoints(&call, &settings).await?;
    // In the image with a shell, this command is the readiness probe of many charts.
    let is_in_pod = matches!(
        &call.variable("ETCD_RUSD_DROP_IN").to_ascii_lowercase()[..],
        b"true" | b"t" | b"1"
    );
    let check = async |endpoint: &String| {
        let waiting = async {
            is_in_pod.then_some(())?;
            health_in_rollout(&settings, endpoint).await
        };
        match waiting.await {
            Some(health) => Ok(health),
            None => health_of(&settings, endpoint, log::ENDPOINT_CLIENT).await,
        }
    };
    let checks: FuturesUnordered<_> = endpoints.iter().map(check).collect();
    let found: Vec<Health> =
        checks.collect::<Vec<_>>().await.into_iter().collect::<Outcome<_>>()?;
    let simple = |text: &mut OutputBuffer, one: &Health| {
        if one.is_waiting {
            text.line(format!(
                "{} is healthy: it waits for the next member of a migration",
                one.endpoint
            ));
        } else if one.error.is_empty() {
            text.line(format!(
                "{} is healthy: successfully committed proposal: took = {}",
                one.endpoint, one.took
            ));
        } else {
            stderr_line(format_args!(
                "{} is unhealthy: failed to commit proposal: {}",
                one.endpoint, one.error
            ));
        }
    };
    let row = |one: &Health| {
        vec![one.endpoint.clone(), one.health.to_string(), one.took.clone(), one.error.clone()]
    };
    let fields = |fields: &mut Fields, one: &Health| {
        fields.quoted("Endpoint", &one.endpoint);
        fields.field("Health", one.health);
        fields.field("Took", &one.took);
        fields.field("Error", &one.error);
        fields.gap();
    };
    print(
        settings.printer,
        &found,
        &["endpoint", "health", "took", "error"],
        row,
        fields,
        Some(&simple),
    )?;
    if found.iter().any(|one| !one.error.is_empty()) {
        fail(FAILED, "unhealthy cluster")
    } else {
        Ok(())
    }
}

/// Whether a page for probes has the status 200, and its text. `None` if there is no response.
pub async fn readiness(settings: &Settings, endpoint: &str, path: &str) -> Option<(bool, String)> {
    let request = async {
        let mut stream = connector(settings).ok()?.dial_http(endpoint).await.ok()?;
        http1::get(&mut stream, "localhost", path, http1::MAX_PAGE_BYTES).await.ok()
    };
    let response = timeout(settings.command_timeout, request).await.ok()??;
    Some((response.status().is_success(), String::from_utf8_lossy(response.body()).trim().into()))
}

/// The health of a member that lets a rolling migration go on. It serves no gRPC yet.
async fn health_in_rollout(settings: &Settings, endpoint: &str) -> Option<Health> {
    let start = Instant::now();
    let asked = timeout(settings.dial_timeout, readiness(settings, endpoint, "/readyz/rollout"));
    asked.await.ok()?.filter(|(is_ready, text)| *is_ready && text == "may continue")?;
    let took = format_duration(start.elapsed());
    Some(Health {
        endpoint: endpoint.into(),
        health: true,
        took,
        is_waiting: true,
        error: String::new(),
    })
}

/// A member is healthy if it serves a linearizable read and there is no alarm.
pub async fn health_of(
    settings: &Settings,
    endpoint: &str,
    logger: log::Logger,
) -> Outcome<Health> {
    let unhealthy = |error: String| Health {
        endpoint: endpoint.to_owned(),
        health: false,
        took: String::new(),
        is_waiting: false,
        error,
    };
    let client = match client_of(settings, &[endpoint.to_owned()], logger).await {
        Ok(client) => client,
        Err(Exit::Error(crate::exit::NO_CONNECTION, error)) => return Ok(unhealthy(error)),
        Err(other) => return Err(other),
    };
    let (start, deadline) = (Instant::now(), settings.deadline());
    let read = client
        .range(RangeRequest { key: HEALTH_KEY.to_vec(), ..RangeRequest::default() }, deadline)
        .await;
    let took = format_duration(start.elapsed());
    let error = match read {
        Err(failure) if !failure.is(PERMISSION_DENIED) => failure.to_string(),
        // "Permission denied" also proves that the read went through consensus.
        _ => match client
            .call::<_, AlarmResponse>(method::ALARM, AlarmRequest::default(), deadline)
            .await
        {
            Ok(response) if response.alarms.is_empty() => String::new(),
            Ok(response) => {
                let names = response.alarms.iter().map(|alarm| match alarm.alarm() {
                    AlarmType::Nospace => "NOSPACE ",
                    AlarmType::Corrupt => "CORRUPT ",
                    AlarmType::None => "UNKNOWN ",
                });
                format!("Active Alarm(s): {}", names.collect::<String>())
            }
            Err(_) => "Unable to fetch the alarm list".into(),
        },
    };
    Ok(Health { health: error.is_empty(), took, ..unhealthy(error) })
}

#[derive(Serialize)]
struct Status {
    #[serde(rename = "Endpoint")]
    endpoint: String,
    #[serde(rename = "Status")]
    status: StatusResponse,
}

pub async fn status(mut call: Invocation) -> Outcome {
    let settings = call.settings().await?;
    let (mut found, mut all_succeeded) = (Vec::new(), true);
    for endpoint in endpoints(&call, &settings).await? {
        match one(&settings, &endpoint).await?.status(settings.deadline()).await {
            Ok(status) => found.push(Status { endpoint, status }),
            Err(failure) => {
                stderr_line(format_args!(
                    "Failed to get the status of endpoint {endpoint} ({failure})"
                ));
                all_succeeded = false;
            }
        }
    }
    let header = [
        "endpoint",
        "ID",
        "version",
        "storage version",
        "db size",
        "in use",
        "percentage not in use",
        "quota",
        "is leader",
        "is learner",
        "raft term",
        "raft index",
        "raft applied index",
        "errors",
        "downgrade target version",
        "downgrade enabled",
    ];
    print(settings.printer, &found, &header, status_row, status_fields, None)?;
    if all_succeeded { Ok(()) } else { Err(Exit::Reported(FAILED)) }
}

async fn one(settings: &Settings, endpoint: &str) -> Outcome<Client> {
    client_of(settings, &[endpoint.to_owned()], log::CLIENT).await
}

fn status_row(Status { endpoint, status }: &Status) -> Vec<String> {
    let member = status.header.map_or(0, |header| header.member_id);
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    let size = |size: i64| format_size(size.cast_unsigned());
    vec![
        endpoint.clone(),
        format!("{member:x}"),
        status.version.clone(),
        status.storage_version.clone(),
        size(status.db_size),
        size(status.db_size_in_use),
        format!(
            "{}%",
            100 - (status.db_size_in_use * 100).checked_div(status.db_size).unwrap_or(100)
        ),
        size(status.db_size_quota),
        (status.leader == member).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

fn status_fields(fields: &mut Fields, Status { endpoint, status }: &Status) {
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    fields.header(status.header.as_ref());
    fields.quoted("Version", &status.version);
    fields.quoted("StorageVersion", &status.storage_version);
    fields.field("DBSize", status.db_size);
    fields.field("DBSizeInUse", status.db_size_in_use);
    fields.field("DBSizeQuota", status.db_size_quota);
    fields.field("Leader", status.leader);
    fields.field("IsLearner", status.is_learner);
    fields.field("RaftIndex", status.raft_index);
    fields.field("RaftAppliedIndex", status.raft_applied_index);
    fields.field("Errors", format!("[{}]", status.errors.join(" ")));
    fields.quoted("Endpoint", endpoint);
    fields.quoted("DowngradeTargetVersion", downgrade.target_version);
    fields.field("DowngradeEnabled", downgrade.enabled);
    fields.gap();
}

#[derive(Serialize)]
struct Hash {
    #[serde(rename = "Endpoint")]
    endpoint: String,
    #[serde(rename = "HashKV")]
    hash: HashKvResponse,
}

pub async fn hash_kv(mut call: Invocation) -> Outcome {
    let settings = call.settings().await?;
    let (mut found, mut last) = (Vec::new(), None);
    let request = HashKvRequest { revision: call.flags.int("rev") };
    for endpoint in endpoints(&call, &settings).await? {
        match one(&settings, &endpoint)
            .await?
            .call(method::HASH_KV, request, settings.deadline())
            .await
        {
            Ok(hash) => found.push(Hash { endpoint, hash }),
            Err(failure) => {
                stderr_line(format_args!(
                    "Failed to get the hash of endpoint {endpoint} ({failure})"
                ));
                last = Some(failure);
            }
        }
    }
    let row = |Hash { endpoint, hash }: &Hash| {
        vec![endpoint.clone(), hash.hash.to_string(), hash.hash_revision.to_string()]
    };
    let fields = |fields: &mut Fields, Hash { endpoint, hash }: &Hash| {
        fields.header(hash.header.as_ref());
        fields.quoted("Endpoint", endpoint);
        fields.field("Hash", hash.hash);
        fields.field("HashRevision", hash.hash_revision);
        fields.gap();
    };
    print(settings.printer, &found, &["endpoint", "hash", "hash_revision"], row, fields, None)?;
    last.map_or(Ok(()), |failure: RpcError| Err(failure.into()))
}

pub async fn defrag(mut call: Invocation) -> Outcome {
    let settings = call.settings().await?;
    let mut all_succeeded = true;
    for endpoint in endpoints(&call, &settings).await? {
        let client = one(&settings, &endpoint).await?;
        let start = Instant::now();
        let done = client
            .call::<_, DefragmentResponse>(
                method::DEFRAGMENT,
                DefragmentRequest {},
                settings.deadline(),
            )
            .await;
        let took = format_duration(start.elapsed());
        match done {
            Ok(_) => stdout(
                format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n").as_bytes(),
            ),
            Err(failure) => {
                stderr_line(format_args!(
                    "Failed to defragment etcd member[{endpoint}]. took {took}. ({failure})"
                ));
                all_succeeded = false;
            }
        }
    }
    if all_succeeded { Ok(()) } else { Err(Exit::Reported(FAILED)) }
}
