//! Serves `/debug/vars` in the format of Go's `expvar`, as etcd does: one line per variable, with a
//! JSON value.

use super::{conn_limit, only_get};
use crate::metrics::AllocatorStats;
use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::header;
use rusd_server::Server;
use serde_json::{Value, json};
use std::sync::Arc;

/// Serves the endpoint.
pub fn router(server: Arc<Server>) -> Router {
    Router::new()
        .route("/debug/vars", get(vars))
        .with_state(server)
        .layer(axum::middleware::from_fn(only_get))
}

async fn vars(State(server): State<Arc<Server>>) -> Response {
    // Another program's arguments may hold secrets that rusd cannot recognize.
    let arguments = (!server.config.is_embedded).then(std::env::args).into_iter().flatten();
    let vars = [
        ("cmdline", without_secrets(arguments).into()),
        ("file_descriptor_limit", conn_limit::open_files_max().into()),
        ("memstats", AllocatorStats::now().map_or_else(|| json!({}), memory)),
        ("raft.status", raft(&server)),
    ];
    let lines: Vec<_> = vars.iter().map(|(name, value)| format!("\"{name}\": {value}")).collect();
    (
        [(header::CONTENT_TYPE, "application/json; charset=utf-8")],
        format!("{{\n{}\n}}\n", lines.join(",\n")),
    )
        .into_response()
}

/// Reports memory statistics under Go's names, where they apply.
fn memory(memory: AllocatorStats) -> Value {
    json!({
        "Alloc": memory.allocated, "TotalAlloc": memory.allocated_total, "Sys": memory.reserved + memory.metadata,
        "Mallocs": memory.allocations, "Frees": memory.deallocations,
        "HeapAlloc": memory.allocated, "HeapSys": memory.reserved, "HeapInuse": memory.active,
    })
}

fn raft(server: &Server) -> Value {
    let (raft, id) = (server.consensus.status(), server.identity.member_id);
    let hex = |id: u64| format!("{id:x}");
    let state = if raft.leader == id { "StateLeader" } else { "StateFollower" };
    let progress = server.consensus.progress().unwrap_or_default().matched;
    let progress: serde_json::Map<_, _> =
        progress.into_iter().map(|(id, matched)| (hex(id), json!({"match": matched}))).collect();
    let voters: Vec<_> = server.consensus.voters().into_iter().map(hex).collect();
    json!({
        "id": hex(id), "term": raft.term, "commit": raft.committed, "lead": hex(raft.leader), "raftState": state, "applied": raft.applied,
        "progress": progress, "voters": voters,
    })
}

/// Returns the command line with secrets redacted.
fn without_secrets(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let is_secret = |flag: &str| {
        ["rusd-take-over-user", "discovery-password", "discovery-user", "rusd-backup-to"]
            .contains(&flag.trim_start_matches('-'))
    };
    let mut hides_next = false;
    let shown = |argument: String| match argument.split_once('=') {
        _ if std::mem::take(&mut hides_next) => "***".to_owned(),
        Some((flag, _)) if is_secret(flag) => format!("{flag}=***"),
        // A URL with a user, and perhaps a password.
        named if argument.contains("://") && argument.contains('@') => {
            let flag = named.filter(|(flag, _)| flag.starts_with('-'));
            flag.map_or("***".into(), |(flag, _)| format!("{flag}=***"))
        }
        _ => {
            hides_next = is_secret(&argument);
            argument
        }
    };
    arguments.map(shown).collect()
}

#[test]
fn the_command_line_is_shown_without_secrets() {
    let given = [
        "rusd",
        "--name=a",
        "--rusd-take-over-user=root:x",
        "-discovery-password",
        "y",
        "--rusd-backup-to=s3://b?endpoint=http://127.0.0.1/?sig=z",
        "--discovery-endpoints=http://a:z@127.0.0.1:1",
        "--rusd-take-over",
    ]
    .map(String::from);
    let shown = [
        "rusd",
        "--name=a",
        "--rusd-take-over-user=***",
        "-discovery-password",
        "***",
        "--rusd-backup-to=***",
        "--discovery-endpoints=***",
        "--rusd-take-over",
    ];
    assert_eq!(without_secrets(given.into_iter()), shown);
}
