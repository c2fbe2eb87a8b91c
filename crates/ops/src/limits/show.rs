//! `rusd limit list`: prints all limits and their current usage.

use super::{apply_login, describe};
use futures::future::join_all;
use rusd_client::pb::limits::{Kind, Limit, ListRequest, ListResponse};
use rusd_ctl::Invocation;
use rusd_ctl::client::{member_client, method};
use rusd_ctl::commands::endpoint;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_ctl::print::{Format, OutputBuffer, iec_bytes, json, stderr_line, table};
use rusd_ctl::settings::Settings;
use rusd_gocompat::{escape_unprintable, quote};
use serde::Serialize;
use std::collections::BTreeMap;

/// The field names are the schema of `-w json` and must not change.
#[derive(Serialize)]
struct Limits {
    limits: Vec<Row>,
}

#[derive(Debug, PartialEq, Serialize)]
struct Row {
    /// `size`, `writes`, `user` or `client`.
    kind: &'static str,
    /// A prefix, a user or an address. Non-printable bytes are escaped.
    name: String,
    /// Bytes, writes per second, or requests in flight.
    limit: u64,
    /// The highest usage on any member.
    used: u64,
    /// Rejected requests, summed over the queried members.
    refused: u64,
}

pub async fn list(mut call: Invocation) -> Outcome {
    if let Some(arg) = call.args.first() {
        return fail(USAGE_ERROR, format!("unexpected argument {}: list takes none", quote(arg)));
    }
    apply_login(&mut call)?;
    let settings = call.settings().await?;
    let format = settings.printer.format;
    if !matches!(format, Format::Simple | Format::Table | Format::Json) {
        return format.unsupported();
    }
    let endpoints = endpoint::endpoints(&call, &settings).await?;
    let (mut responses, mut failures) = (Vec::new(), Vec::new());
    for (endpoint, response) in endpoints
        .iter()
        .zip(join_all(endpoints.iter().map(|endpoint| fetch(&settings, endpoint))).await)
    {
        match response {
            Ok(response) => responses.push(response),
            Err(why) => failures.push(format!("{endpoint}: {why}")),
        }
    }
    if responses.is_empty() {
        return fail(FAILED, failures.join("; "));
    }
    failures
        .iter()
        .for_each(|failure| stderr_line(format_args!("Skipped {}", escape_unprintable(failure))));
    show(rows(responses), format);
    Ok(())
}

async fn fetch(settings: &Settings, endpoint: &str) -> Result<ListResponse, String> {
    let client = member_client(settings, &[endpoint.to_owned()])
        .await
        .map_err(|failure| failure.reason())?;
    client.call(method::LIMITS_LIST, ListRequest {}, settings.deadline()).await.map_err(describe)
}

/// Merges the members' responses.
fn rows(responses: Vec<ListResponse>) -> Vec<Row> {
    let mut rows: BTreeMap<(i32, Vec<u8>), Row> = BTreeMap::new();
    for reported in responses.into_iter().flat_map(|response| response.limits) {
        let Limit { kind, prefix, name, most } = reported.limit.unwrap_or_default();
        let (kind, name, shown) = match Kind::try_from(kind) {
            Ok(Kind::Size) => ("size", prefix, kind),
            Ok(Kind::Writes) => ("writes", prefix, kind),
            Ok(Kind::User) => ("user", name.into_bytes(), kind),
            Ok(Kind::Client) => ("client", name.into_bytes(), kind),
            // A kind from a later release.
            Ok(Kind::None) | Err(_) => continue,
        };
        let quoted = quote(&name);
        let row = Row {
            kind,
            name: quoted[1..quoted.len() - 1].to_owned(),
            limit: most,
            used: 0,
            refused: 0,
        };
        let row = rows.entry((shown, name)).or_insert(row);
        (row.used, row.refused) = (row.used.max(reported.used), row.refused + reported.refused);
    }
    rows.into_values().collect()
}

/// Formats the subject, the usage and the limit.
fn columns(row: &Row) -> [String; 3] {
    // An empty prefix means all keys.
    let name = if row.name.is_empty() { "\"\"".to_owned() } else { escape_unprintable(&row.name) };
    match row.kind {
        "size" => [name, iec_bytes(row.used), iec_bytes(row.limit)],
        "writes" => [name, row.used.to_string(), format!("{}/s", row.limit)],
        _ => [name, row.used.to_string(), format!("{} in flight", row.limit)],
    }
}

fn show(limits: Vec<Row>, format: Format) {
    let mut text = OutputBuffer::default();
    match format {
        Format::Json => text.line(json::text(&Limits { limits })),
        Format::Table => {
            let cells = |row: &Row| {
                let [name, used, limit] = columns(row);
                vec![row.kind.to_owned(), name, used, limit, row.refused.to_string()]
            };
            return table(
                &["kind", "name", "used", "limit", "refused"],
                &limits.iter().map(cells).collect::<Vec<_>>(),
            );
        }
        _ => {
            for row in &limits {
                let [name, used, limit] = columns(row);
                text.line(format!(
                    "{} {name}: {used} of {limit}, {} refused",
                    row.kind, row.refused
                ));
            }
        }
    }
    text.print();
}

#[test]
fn rejections_are_summed_across_members() {
    use rusd_client::pb::limits::Use;
    let reported = |used, refused| ListResponse {
        limits: vec![Use {
            limit: Some(Limit {
                kind: Kind::Writes as i32,
                prefix: b"/a\n/".to_vec(),
                name: String::new(),
                most: 9,
            }),
            used,
            refused,
        }],
    };
    let expected = Row { kind: "writes", name: "/a\\n/".into(), limit: 9, used: 7, refused: 5 };
    assert_eq!(rows(vec![reported(7, 2), reported(3, 3)]), [expected]);
}
