//! The Limits service, a rusd extension: manages per-prefix quotas, write rate limits and
//! concurrency limits. `rusd limit` is its client.

use super::{Api, blocking_read, unpack};
use bytes::Bytes;
use pb::Kind;
use pb::limits_server::Limits;
use rusd_api::limits as pb;
use rusd_server::Error;
use rusd_server::access::Credentials;
use rusd_storage::command::{ChangeLimits, Limit, proposal::Command};
use rusd_watch::client_stats::LimitExceeded;
use std::net::IpAddr;
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl Limits for Api {
    async fn set(
        &self,
        request: Request<pb::SetRequest>,
    ) -> Result<Response<pb::SetResponse>, Status> {
        let (credentials, pb::SetRequest { limits }) = unpack(request);
        self.change_limits(&credentials, limits, |set| ChangeLimits { set, removed: Vec::new() })
            .await?;
        Ok(Response::new(pb::SetResponse {}))
    }

    async fn remove(
        &self,
        request: Request<pb::RemoveRequest>,
    ) -> Result<Response<pb::RemoveResponse>, Status> {
        let (credentials, pb::RemoveRequest { limits }) = unpack(request);
        self.change_limits(&credentials, limits, |removed| ChangeLimits {
            set: Vec::new(),
            removed,
        })
        .await?;
        Ok(Response::new(pb::RemoveResponse {}))
    }

    async fn list(
        &self,
        request: Request<pb::ListRequest>,
    ) -> Result<Response<pb::ListResponse>, Status> {
        self.access.require_root(&unpack(request).0).await?;
        let server = self.server.clone();
        let used = blocking_read(&self.budgets, move || Ok(server.limits.used())).await?;
        let refusals = &self.metrics.callers.refusals;
        let limits = used.into_iter().map(|used| pb::Use {
            refused: refusals.of(&used.limit),
            used: used.used,
            limit: Some(encode_limit(used.limit, used.max)),
        });
        Ok(Response::new(pb::ListResponse { limits: limits.collect() }))
    }
}

impl Api {
    async fn change_limits(
        &self,
        credentials: &Credentials,
        limits: Vec<pb::Limit>,
        change: impl FnOnce(Vec<Limit>) -> ChangeLimits,
    ) -> Result<(), Status> {
        self.access.require_root(credentials).await?;
        if limits.is_empty() {
            return Err(Status::invalid_argument("no limit specified"));
        }
        let limits = limits
            .into_iter()
            .map(decode_limit)
            .collect::<Result<_, _>>()
            .map_err(Status::invalid_argument)?;
        match self.propose(Command::ChangeLimits(change(limits)), credentials).await {
            Err(Error::NotCapable) => Err(Status::failed_precondition(
                "a member runs an older release without support for limits; upgrade it first",
            )),
            changed => Ok(changed.map(drop)?),
        }
    }
}

/// Validates a limit and converts it to its stored form.
fn decode_limit(limit: pb::Limit) -> Result<Limit, &'static str> {
    let kind = limit.kind();
    let name = match kind {
        Kind::None => return Err("unknown limit kind"),
        Kind::Size | Kind::Writes if !limit.name.is_empty() => {
            return Err("a size or write limit takes a prefix, not a name");
        }
        Kind::User | Kind::Client if !limit.prefix.is_empty() => {
            return Err("a user or client limit takes a name, not a prefix");
        }
        Kind::Size | Kind::Writes => limit.prefix,
        Kind::User if limit.name.is_empty() => return Err("missing user name"),
        Kind::User => limit.name.into(),
        // Canonicalize as for connections, so that IPv4-mapped addresses match.
        Kind::Client => match limit.name.parse::<IpAddr>() {
            Ok(address) => address.to_canonical().to_string().into(),
            Err(_) => return Err("a client limit requires an IP address"),
        },
    };
    Ok(Limit { kind: limit.kind, name, most: limit.most })
}

fn encode_limit(LimitExceeded { kind, name }: LimitExceeded, most: u64) -> pb::Limit {
    let (kind, text) = (kind as i32, String::from_utf8_lossy(&name).into_owned());
    match Kind::try_from(kind) {
        Ok(Kind::User | Kind::Client) => pb::Limit { kind, prefix: Bytes::new(), name: text, most },
        _ => pb::Limit { kind, prefix: name, name: String::new(), most },
    }
}

#[test]
fn limits_round_trip_or_are_rejected() {
    let limit = |kind: Kind, prefix: &'static str, name: &str| pb::Limit {
        kind: kind as i32,
        prefix: prefix.into(),
        name: name.into(),
        most: 7,
    };
    for (given, back) in [
        (limit(Kind::Size, "/a/", ""), Some(limit(Kind::Size, "/a/", ""))),
        (limit(Kind::Writes, "", ""), Some(limit(Kind::Writes, "", ""))),
        (limit(Kind::User, "", "ann"), Some(limit(Kind::User, "", "ann"))),
        (limit(Kind::Client, "", "::ffff:127.0.0.1"), Some(limit(Kind::Client, "", "127.0.0.1"))),
        (limit(Kind::Client, "", "localhost"), None),
        (limit(Kind::User, "", ""), None),
        (limit(Kind::User, "/a/", "ann"), None),
        (limit(Kind::Size, "/a/", "ann"), None),
        (limit(Kind::None, "/a/", ""), None),
        (pb::Limit { kind: 99, ..Default::default() }, None),
    ] {
        let kept = decode_limit(given.clone()).ok();
        let decoded = kept.map(|limit| {
            let kind = rusd_storage::command::limit::Kind::try_from(limit.kind).expect("known");
            encode_limit(LimitExceeded { kind, name: limit.name }, limit.most)
        });
        assert_eq!(decoded, back, "{given:?}");
    }
}
