//! A request succeeds only under a permission that held at some moment of its call.
//!
//! In each round an administrator gives a new user access to a new prefix, and ends that access in
//! one of five ways. Meanwhile the user's clients try the prefix on all members. The revisions in
//! the administrator's responses tell where in the log the access began and ended.
//!
//! | request | must be denied if |
//! |---|---|
//! | any | it has ended before the grant was sent |
//! | login, linearizable read | it began after the revocation was acknowledged |
//! | write | its revision is above that of the revocation |
//! | serializable read, new watch | the member has a revision above that of the revocation |
//!
//! The last row is etcd's weaker rule: a member that lags uses the permissions that it knows. A
//! watch is checked only when it is created, so its events are not.

use crate::cluster::{Cluster, name};
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, any_voter, request, request_over, until_ok};
use crate::security::permission;
use futures::future::join_all;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{self as pb, ResponseHeader};
use rusd_testkit::client::Client;
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::time::sleep;
use tonic::{Request, Status};

const CLIENTS: usize = 2;
const PASSWORD: &str = "first";
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// These errors say that an earlier attempt has succeeded. A learner's refusal has the same code.
const ALREADY_REVOKED: [&str; 2] = ["name not found", "is not granted"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Revocation {
    RevokePermission,
    RevokeRole,
    DeleteRole,
    DeleteUser,
    ChangePassword,
}

#[derive(Clone, Copy, Debug)]
enum Probe {
    Write,
    Read,
    SerializableRead,
    Watch,
}

struct Round<'a> {
    cluster: &'a Cluster,
    /// Of the user, of its role, and the start of its keys.
    name: String,
    revocation: Revocation,
    /// A member that has not reached this revision may not know yet that users are enabled.
    enabled_at: i64,
    is_grant_sent: Cell<bool>,
    /// The revision in the response to the revocation.
    revoked_at: Cell<Option<i64>>,
    /// The newest token, which the clients share.
    token: RefCell<Option<String>>,
}

pub async fn run(cluster: &Cluster) {
    use Revocation::*;
    let enabled_at = until_ok(cluster, async |client| client.put("other/alive", "yes").await).await;
    let revocations = [RevokePermission, RevokeRole, DeleteRole, DeleteUser, ChangePassword];
    for number in (0..).take_while(|_| !cluster.actors.are_faults_over()) {
        let round = Round {
            cluster,
            name: format!("other/users/{}-{number}/", cluster.actors.generation()),
            revocation: cluster.pick(&revocations),
            enabled_at,
            is_grant_sent: Cell::new(false),
            revoked_at: Cell::new(None),
            token: RefCell::default(),
        };
        tokio::select! {
            () = round.administer() => {}
            _ = join_all((0..CLIENTS).map(|_| round.keep_probing())) => {}
        }
        round.check_keys().await;
        sleep(cluster.between(RETRY_DELAY..Duration::from_secs(8))).await;
    }
}

impl Round<'_> {
    /// A grant with an unknown outcome might commit after the revocation, so it ends the round.
    async fn administer(&self) {
        let cluster = self.cluster;
        let granted =
            request_over(any_voter(cluster), REQUEST_TIMEOUT, |client| self.grant(client));
        if granted.await.is_err() {
            return;
        }
        cluster.pause(2).await;
        let revision = until_ok(cluster, async |client| self.revoke(client).await).await;
        println!("{:?} for {} at revision {revision}", self.revocation, self.name);
        self.revoked_at.set(Some(revision));
        cluster.pause(4).await;
    }

    async fn grant(&self, mut client: Client) -> Result<(), Status> {
        let name = || self.name.clone();
        let user = pb::AuthUserAddRequest {
            name: name(),
            password: PASSWORD.into(),
            ..Default::default()
        };
        client.auth.user_add(user).await?;
        client.auth.role_add(pb::AuthRoleAddRequest { name: name() }).await?;
        client
            .auth
            .user_grant_role(pb::AuthUserGrantRoleRequest { user: name(), role: name() })
            .await?;
        self.cluster.pause(1).await;
        self.is_grant_sent.set(true);
        // Behind another range of the same key, a repeated grant is added by another command.
        let range_end = self.range_end();
        for end in &["", &range_end, &range_end][self.cluster.pick(&[0, 2])..] {
            let perm = permission(&self.name, end);
            client
                .auth
                .role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: name(), perm })
                .await?;
        }
        Ok(())
    }

    /// Returns a revision that is not below the one at which the access ended.
    async fn revoke(&self, mut client: Client) -> Result<i64, Status> {
        let (name, role) = (self.name.clone(), self.name.clone());
        let auth = &mut client.auth;
        let header = match self.revocation {
            Revocation::RevokePermission => {
                let request = pb::AuthRoleRevokePermissionRequest {
                    role,
                    key: name.into(),
                    range_end: self.range_end().into(),
                };
                auth.role_revoke_permission(request)
                    .await
                    .map(|response| response.into_inner().header)
            }
            Revocation::RevokeRole => {
                let request = pb::AuthUserRevokeRoleRequest { name, role };
                auth.user_revoke_role(request).await.map(|response| response.into_inner().header)
            }
            Revocation::DeleteRole => auth
                .role_delete(pb::AuthRoleDeleteRequest { role })
                .await
                .map(|response| response.into_inner().header),
            Revocation::DeleteUser => auth
                .user_delete(pb::AuthUserDeleteRequest { name })
                .await
                .map(|response| response.into_inner().header),
            Revocation::ChangePassword => {
                let request = pb::AuthUserChangePasswordRequest {
                    name,
                    password: "second".into(),
                    ..Default::default()
                };
                auth.user_change_password(request)
                    .await
                    .map(|response| response.into_inner().header)
            }
        };
        match header {
            Ok(header) => Ok(revision(header)),
            Err(status) if ALREADY_REVOKED.iter().any(|it| status.message().contains(it)) => {
                client.put("other/alive", "yes").await
            }
            Err(status) => Err(status),
        }
    }

    fn range_end(&self) -> String {
        format!("{}z", self.name)
    }

    async fn keep_probing(&self) {
        let cluster = self.cluster;
        loop {
            sleep(cluster.between(Duration::ZERO..RETRY_DELAY * 2)).await;
            let seat = cluster.pick(&cluster.voters());
            let began_late = self.revoked_at.get().is_some();
            let token = self.token.borrow().clone().filter(|_| cluster.chance(0.8));
            let Some(token) = token else {
                self.log_in(seat, began_late).await;
                continue;
            };
            let probe = cluster.pick(&[
                Probe::Write,
                Probe::Write,
                Probe::Read,
                Probe::SerializableRead,
                Probe::Watch,
            ]);
            let send = |client| self.send(client, probe, &token);
            let Ok(at) = request(seat, PROBE_TIMEOUT, send).await else {
                continue;
            };
            let is_late = match probe {
                Probe::Read => began_late,
                _ => self.revoked_at.get().is_some_and(|revoked_at| at > revoked_at),
            };
            if is_late || (!self.is_grant_sent.get() && at >= self.enabled_at) {
                cluster.violation(format!(
                    "{} has served a {probe:?} of {} at revision {at} without a permission",
                    name(seat),
                    self.name
                ));
            }
        }
    }

    async fn log_in(&self, seat: usize, began_late: bool) {
        let was_standby = self.cluster.standbys().contains(&seat);
        let login = pb::AuthenticateRequest { name: self.name.clone(), password: PASSWORD.into() };
        let send = async |mut client: Client| client.auth.authenticate(login).await;
        let Ok(response) = request(seat, PROBE_TIMEOUT, send).await else {
            return;
        };
        // A standby that is behind goes by the users that it knows.
        if began_late
            && !was_standby
            && matches!(self.revocation, Revocation::DeleteUser | Revocation::ChangePassword)
        {
            self.cluster.violation(format!(
                "{} has accepted an ended password of {}",
                name(seat),
                self.name
            ));
        }
        self.token.replace(Some(response.into_inner().token));
    }

    /// Returns the revision in the response's header.
    async fn send(&self, mut client: Client, probe: Probe, token: &str) -> Result<i64, Status> {
        fn with_token<T>(message: T, token: &str) -> Request<T> {
            let mut request = Request::new(message);
            request.metadata_mut().insert("token", token.parse().expect("a header value"));
            request
        }
        let key = format!("{}key", self.name).into();
        let header = match probe {
            Probe::Write => {
                client
                    .kv
                    .put(with_token(pb::PutRequest { key, ..Default::default() }, token))
                    .await?
                    .into_inner()
                    .header
            }
            Probe::Read | Probe::SerializableRead => {
                let serializable = matches!(probe, Probe::SerializableRead);
                let range = pb::RangeRequest { key, serializable, ..Default::default() };
                client.kv.range(with_token(range, token)).await?.into_inner().header
            }
            Probe::Watch => {
                let create = RequestUnion::CreateRequest(pb::WatchCreateRequest {
                    key,
                    ..Default::default()
                });
                let requests = tokio_stream::once(pb::WatchRequest { request_union: Some(create) });
                let mut responses =
                    client.watch.watch(with_token(requests, token)).await?.into_inner();
                let created = responses.message().await?.filter(|response| !response.canceled);
                created.ok_or_else(|| Status::permission_denied("it is cancelled"))?.header
            }
        };
        Ok(revision(header))
    }

    /// A write whose client has not seen its outcome must not have come after the revocation
    /// either.
    async fn check_keys(&self) {
        let Some(revoked_at) = self.revoked_at.get() else { return };
        let range =
            pb::RangeRequest { key: format!("{}key", self.name).into(), ..Default::default() };
        let found =
            until_ok(self.cluster, async |mut client| client.kv.range(range.clone()).await).await;
        match found.into_inner().kvs.first() {
            Some(kv) if kv.mod_revision > revoked_at => self.cluster.violation(format!(
                "{} was written at revision {} without a permission",
                self.name, kv.mod_revision
            )),
            Some(_) => println!("a user has written until its access ended"),
            None => {}
        }
    }
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.expect("every response has a header").revision
}
