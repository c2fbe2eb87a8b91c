//! The `lease` commands: grant, revoke, timetolive, list, keep-alive.

use crate::Invocation;
use crate::client::{LEASE_NOT_FOUND, RpcError, keep_alive, method};
use crate::exit::{BAD_ARGS, Exit, FAILED, NO_CONNECTION, Outcome, fail};
use crate::pb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
};
use crate::print::{Fields, Format, Printer, json, lease as hex, stdout};
use rusd_gocompat::parse_int;
use serde::Serialize;
use tonic::Code;

/// Parses a lease ID in hex, as all commands print it.
fn id(call: &Invocation) -> Outcome<i64> {
    parse_int(&call.arg(0), 16).or_else(|message| {
        fail(BAD_ARGS, format!("bad lease ID arg ({message}), expecting ID in Hex"))
    })
}

/// These commands have no timeout, and fail with `NO_CONNECTION`.
fn no_connection(failure: RpcError) -> Exit {
    Exit::Error(NO_CONNECTION, failure.to_string())
}

#[derive(Serialize)]
struct Granted {
    #[serde(flatten)]
    header: Option<ResponseHeader>,
    #[serde(rename = "ID")]
    id: i64,
    #[serde(rename = "TTL")]
    ttl: i64,
    #[serde(rename = "Error")]
    error: String,
}

pub async fn grant(mut call: Invocation) -> Outcome {
    call.expect_args(1, "lease grant command needs TTL argument")?;
    let ttl = parse_int(&call.arg(0), 10)
        .or_else(|message| fail(BAD_ARGS, format!("bad TTL ({message})")))?;
    let (client, printer, deadline) = call.connect().await?;
    let request = LeaseGrantRequest { ttl, ..LeaseGrantRequest::default() };
    let granted: LeaseGrantResponse = client
        .call(method::LEASE_GRANT, request, deadline)
        .await
        .or_else(|failure| fail(FAILED, format!("failed to grant lease ({failure})")))?;
    let json =
        Granted { header: granted.header, id: granted.id, ttl: granted.ttl, error: granted.error };
    let simple = format!("lease {} granted with TTL({}s)", hex(json.id), json.ttl);
    printer.show_flat(
        json.header.as_ref(),
        &json,
        |text| text.line(simple),
        |fields| ttl_fields(fields, json.header.as_ref(), json.id, json.ttl),
    )
}

fn ttl_fields(fields: &mut Fields, header: Option<&ResponseHeader>, id: i64, ttl: i64) {
    fields.header(header);
    fields.lease("ID", id);
    fields.field("TTL", ttl);
}

pub async fn revoke(mut call: Invocation) -> Outcome {
    call.expect_args(1, "lease revoke command needs 1 argument")?;
    let id = id(&call)?;
    let (client, printer, deadline) = call.connect().await?;
    let revoked: LeaseRevokeResponse = client
        .call(method::LEASE_REVOKE, LeaseRevokeRequest { id }, deadline)
        .await
        .or_else(|failure| fail(FAILED, format!("failed to revoke lease ({failure})")))?;
    let binary = || {
        fail(crate::exit::BAD_VALUE, "marshal unsupported for type *clientv3.LeaseRevokeResponse")
    };
    let fields = |fields: &mut Fields| fields.header(revoked.header.as_ref());
    printer.print(
        &revoked,
        binary,
        |text| text.line(format!("lease {} revoked", hex(id))),
        Some(fields),
    )
}

#[derive(Serialize)]
struct TimeToLive {
    #[serde(flatten)]
    header: Option<ResponseHeader>,
    id: i64,
    ttl: i64,
    #[serde(rename = "granted-ttl")]
    granted_ttl: i64,
    keys: Option<Vec<Base64>>,
}

struct Base64(Vec<u8>);

impl Serialize for Base64 {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        json::base64(&self.0, serializer)
    }
}

pub async fn time_to_live(mut call: Invocation) -> Outcome {
    call.expect_args(1, "lease timetolive command needs lease ID as argument")?;
    let keys = call.flags.bool("keys");
    // Connect first, so that a conflict of flags and variables is reported before a bad ID.
    let (client, printer, _) = call.connect().await?;
    let request = LeaseTimeToLiveRequest { id: id(&call)?, keys };
    let response: LeaseTimeToLiveResponse =
        client.call(method::LEASE_TIME_TO_LIVE, request, None).await.map_err(no_connection)?;
    let json = TimeToLive {
        header: response.header,
        id: response.id,
        ttl: response.ttl,
        granted_ttl: response.granted_ttl,
        keys: (!response.keys.is_empty())
            .then(|| response.keys.iter().cloned().map(Base64).collect()),
    };
    let simple = |text: &mut crate::print::OutputBuffer| {
        let id = hex(response.id);
        if response.granted_ttl == 0 && response.ttl == -1 {
            return text.line(format!("lease {id} already expired"));
        }
        text.add(format!(
            "lease {id} granted with TTL({}s), remaining({}s)",
            response.granted_ttl, response.ttl
        ));
        if keys {
            text.add(", attached keys([");
            text.add(response.keys.join(&b' '));
            text.add("])");
        }
        text.line("");
    };
    let fields = |fields: &mut Fields| {
        ttl_fields(fields, response.header.as_ref(), response.id, response.ttl);
        fields.field("GrantedTTL", response.granted_ttl);
        response.keys.iter().for_each(|key| fields.quoted("Key", key));
    };
    printer.show_flat(response.header.as_ref(), &json, simple, fields)
}

#[derive(Serialize)]
struct Leases {
    #[serde(flatten)]
    header: Option<ResponseHeader>,
    leases: Vec<Lease>,
}

#[derive(Serialize)]
struct Lease {
    id: i64,
}

pub async fn list(mut call: Invocation) -> Outcome {
    let (client, printer, _) = call.connect().await?;
    let response: LeaseLeasesResponse = client
        .call(method::LEASE_LEASES, LeaseLeasesRequest {}, None)
        .await
        .map_err(no_connection)?;
    let json = Leases {
        header: response.header,
        leases: response.leases.iter().map(|lease| Lease { id: lease.id }).collect(),
    };
    let simple = |text: &mut crate::print::OutputBuffer| {
        text.line(format!("found {} leases", json.leases.len()));
        json.leases.iter().for_each(|lease| text.line(hex(lease.id)));
    };
    let fields = |fields: &mut Fields| {
        fields.header(json.header.as_ref());
        json.leases.iter().for_each(|lease| fields.lease("ID", lease.id));
    };
    printer.show_flat(json.header.as_ref(), &json, simple, fields)
}

#[derive(Serialize)]
struct KeptAlive {
    #[serde(flatten)]
    header: Option<ResponseHeader>,
    #[serde(rename = "ID")]
    id: i64,
    #[serde(rename = "TTL")]
    ttl: i64,
}

fn print_kept(printer: Printer, response: &LeaseKeepAliveResponse) -> Outcome {
    let json = KeptAlive { header: response.header, id: response.id, ttl: response.ttl };
    let simple = format!("lease {} keepalived with TTL({})", hex(json.id), json.ttl);
    printer.show_flat(
        json.header.as_ref(),
        &json,
        |text| text.line(simple),
        |fields| ttl_fields(fields, json.header.as_ref(), json.id, json.ttl),
    )
}

pub async fn keep(mut call: Invocation) -> Outcome {
    call.expect_args(1, "lease keep-alive command needs lease ID as argument")?;
    let id = id(&call)?;
    let (client, printer, _) = call.connect().await?;
    if !call.flags.bool("once") {
        let mut responses = keep_alive(&client, id);
        while let Some(response) = responses.recv().await {
            print_kept(printer, &response)?;
        }
        if printer.format == Format::Simple {
            stdout(format!("lease {} expired or revoked.\n", hex(id)).as_bytes());
        }
        return Ok(());
    }
    loop {
        let request = LeaseKeepAliveRequest { id };
        let response = match client
            .server_stream::<_, LeaseKeepAliveResponse>(method::LEASE_KEEP_ALIVE, request)
            .await
        {
            Ok(mut responses) => responses.message().await,
            Err(failure) => Err(failure),
        };
        match response {
            Ok(Some(response)) if response.ttl > 0 => return print_kept(printer, &response),
            Ok(Some(_)) => return fail(NO_CONNECTION, LEASE_NOT_FOUND),
            Err(failure) if !matches!(failure.code, Code::Unavailable | Code::Internal) => {
                return Err(no_connection(failure));
            }
            // Retry until the server is back.
            Ok(None) | Err(_) => tokio::time::sleep(std::time::Duration::from_millis(100)).await,
        }
    }
}
