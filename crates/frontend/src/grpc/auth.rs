//! The Auth service: users, roles and authentication.
//!
//! Changes go through the Raft log and are authorized when they are applied. Reads are
//! linearizable, to match etcd, which sends them through the log as well.

use super::{Api, unpack};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pb::auth_server::Auth;
use rusd_api::authpb;
use rusd_api::etcdserverpb as pb;
use rusd_server::Error;
use rusd_server::access::Credentials;
use rusd_server::error::LoginError;
use rusd_server::requests::principal::Principal;
use rusd_storage::auth::{AuthView, GrantPlan};
use rusd_storage::command::{self, proposal::Command};
use rusd_storage::{AuthRejection, Rejection};
use rusd_watch::client_stats::ClientConn;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// Logged user names are truncated, because a password-guessing client can send names of any
/// length.
const LOGGED_NAME_CHARS_MAX: usize = 100;

type RpcResult<T> = Result<Response<T>, Status>;

fn rejected(rejection: AuthRejection) -> Error {
    Rejection::from(rejection).into()
}

impl Api {
    /// Proposes a change and returns the header, which is the response's only field.
    async fn change(
        &self,
        command: Command,
        credentials: &Credentials,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        // A lagging member may still accept a revoked token, and tokens are not checked at apply
        // time.
        if self.server.state.is_auth_enabled() {
            self.server.read.linearizable().await?;
        }
        let applied = self.propose(command, credentials).await?;
        Ok(self.header(applied.revision()))
    }

    /// Returns the current users and roles, if the caller has the `root` role or `or` allows it.
    async fn auth_for(
        &self,
        credentials: &Credentials,
        or: impl FnOnce(&AuthView, &Principal) -> bool,
    ) -> Result<Arc<AuthView>, Status> {
        self.server.read.linearizable().await?;
        let principal = self.access.principal(credentials).await?;
        let auth = self.server.state.auth();
        match auth.must_be_root(principal.name()) {
            Err(rejection) if !or(&auth, &principal) => Err(rejected(rejection).into()),
            _ => Ok(auth),
        }
    }

    /// A standby must also admit its users while it is behind. It then needs no log entry.
    async fn log_in(&self, name: String, password: String) -> Result<(i64, String), Error> {
        let server = &self.server;
        let as_voter = async {
            server.read.linearizable().await?;
            self.issue_token(name.clone(), password.clone(), server.config.canary).await
        };
        if !server.consensus.is_standby() {
            return as_voter.await;
        }
        if let result @ (Ok(_) | Err(Error::Rejected(_))) =
            server.consensus.unless_behind(as_voter).await
        {
            return result;
        }
        self.issue_token(name.clone(), password.clone(), true).await
    }

    /// Verifies the password and issues a token. Retries if users or roles change during the check,
    /// because the change may affect this user.
    async fn issue_token(
        &self,
        name: String,
        password: String,
        is_local: bool,
    ) -> Result<(i64, String), Error> {
        loop {
            let auth = self.server.state.auth();
            if !auth.is_enabled() {
                return Err(rejected(AuthRejection::AuthNotEnabled));
            }
            let user = auth
                .user(&name)
                .ok_or_else(|| log_failed_login(&name, rejected(AuthRejection::AuthFailed)))?;
            if user.has_no_password() {
                return Err(log_failed_login(&name, Error::Login(LoginError::NoPassword)));
            }
            if !self.access.passwords.verify(&name, user.password_hash(), password.clone()).await? {
                return Err(log_failed_login(&name, rejected(AuthRejection::AuthFailed)));
            }
            let tokens = self.access.tokens();
            let signed = |auth_revision| tokens.sign(&name, auth_revision, user.password_hash());
            if is_local {
                let issue = || tokens.issue_local(&name, auth.revision());
                // A canary's voters run etcd, which knows no sealed tokens.
                let sealed = || {
                    let is_standby = self.server.consensus.is_standby();
                    is_standby
                        .then(|| tokens.issue_sealed(&name, &password, user.password_hash()))?
                };
                let token = signed(auth.revision()).or_else(sealed).map_or_else(issue, Ok)?;
                // From here on a revocation finds the token.
                if self.server.state.auth().revision() == auth.revision() {
                    return Ok((self.server.state.store().revision(), token));
                }
                continue;
            }
            let prefix = tokens.prefix();
            let login = command::Authenticate { name: name.clone(), token: prefix.clone() };
            match self
                .server
                .propose
                .submit(Command::Authenticate(login), &Principal::new("", auth.revision()))
                .await
            {
                Err(Error::Rejected(Rejection::Auth(AuthRejection::AuthOldRevision))) => {}
                Ok(command::Response::Authenticated { revision, index, auth_revision }) => {
                    let issue = || tokens.issue(&prefix, &name, index, auth_revision);
                    return Ok((revision, signed(auth_revision).map_or_else(issue, Ok)?));
                }
                Ok(other) => return Ok((other.revision(), String::new())),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Logs a failed login, so that password guessing is noticed.
fn log_failed_login(user: &str, error: Error) -> Error {
    let user: String = user.chars().take(LOGGED_NAME_CHARS_MAX).collect();
    tracing::warn!(user, %error, "invalid authentication was requested");
    error
}

#[tonic::async_trait]
impl Auth for Api {
    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> RpcResult<pb::AuthEnableResponse> {
        let header =
            self.change(Command::AuthEnable(command::AuthEnable {}), &unpack(request).0).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> RpcResult<pb::AuthDisableResponse> {
        let header =
            self.change(Command::AuthDisable(command::AuthDisable {}), &unpack(request).0).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    /// Needs no permission, but an invalid token is rejected.
    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> RpcResult<pb::AuthStatusResponse> {
        self.server.read.linearizable().await?;
        self.access.principal(&unpack(request).0).await?;
        let auth = self.server.state.auth();
        let (enabled, auth_revision) = (auth.is_enabled(), auth.revision());
        Ok(Response::new(pb::AuthStatusResponse { header: self.header(0), enabled, auth_revision }))
    }

    /// Ignores the request's token: it is the old one that the client wants to replace.
    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> RpcResult<pb::AuthenticateResponse> {
        let caller = request.extensions().get::<Arc<ClientConn>>().cloned();
        let (credentials, pb::AuthenticateRequest { name, password }) = unpack(request);
        credentials.audit(|call| call.set_target(&name));
        let (revision, token) = self.log_in(name.clone(), password).await?;
        credentials.audit(|call| call.set_user(&name));
        if let Some(caller) = caller {
            caller.logged_in(&name);
        }
        Ok(Response::new(pb::AuthenticateResponse { header: self.header(revision), token }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> RpcResult<pb::AuthUserAddResponse> {
        let (credentials, pb::AuthUserAddRequest { name, password, options, .. }) = unpack(request);
        // Hashing is expensive, so authorize first.
        self.auth_for(&credentials, |_, _| false).await?;
        let no_password = options.is_some_and(|options| options.no_password);
        let password_hash =
            if no_password { Vec::new() } else { self.access.passwords.hash(password).await? };
        let add = command::UserAdd { name, password_hash: password_hash.into(), no_password };
        Ok(Response::new(pb::AuthUserAddResponse {
            header: self.change(Command::UserAdd(add), &credentials).await?,
        }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> RpcResult<pb::AuthUserGetResponse> {
        let (credentials, pb::AuthUserGetRequest { name }) = unpack(request);
        let auth = self.auth_for(&credentials, |_, principal| principal.name() == name).await?;
        let user = auth.user(&name).ok_or_else(|| rejected(AuthRejection::UserNotFound))?;
        Ok(Response::new(pb::AuthUserGetResponse {
            header: self.header(0),
            roles: user.roles().to_vec(),
        }))
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> RpcResult<pb::AuthUserListResponse> {
        let auth = self.auth_for(&unpack(request).0, |_, _| false).await?;
        let users = auth.users().map(|(name, _)| name.to_owned()).collect();
        Ok(Response::new(pb::AuthUserListResponse { header: self.header(0), users }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> RpcResult<pb::AuthUserDeleteResponse> {
        let (credentials, pb::AuthUserDeleteRequest { name }) = unpack(request);
        let header =
            self.change(Command::UserDelete(command::UserDelete { name }), &credentials).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    /// With an empty password the client supplies its own hash. If that is empty too, the user can
    /// no longer log in.
    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> RpcResult<pb::AuthUserChangePasswordResponse> {
        let (credentials, pb::AuthUserChangePasswordRequest { name, password, hashed_password }) =
            unpack(request);
        self.auth_for(&credentials, |_, _| false).await?;
        let password_hash = match password.is_empty() {
            false => self.access.passwords.hash(password).await?,
            true => STANDARD
                .decode(hashed_password)
                .map_err(|_| Error::Login(LoginError::NoPassword))?,
        };
        let change = command::UserChangePassword { name, password_hash: password_hash.into() };
        Ok(Response::new(pb::AuthUserChangePasswordResponse {
            header: self.change(Command::UserChangePassword(change), &credentials).await?,
        }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> RpcResult<pb::AuthUserGrantRoleResponse> {
        let (credentials, pb::AuthUserGrantRoleRequest { user, role }) = unpack(request);
        let header = self
            .change(Command::UserGrantRole(command::UserGrantRole { user, role }), &credentials)
            .await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> RpcResult<pb::AuthUserRevokeRoleResponse> {
        let (credentials, pb::AuthUserRevokeRoleRequest { name, role }) = unpack(request);
        let header = self
            .change(
                Command::UserRevokeRole(command::UserRevokeRole { user: name, role }),
                &credentials,
            )
            .await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> RpcResult<pb::AuthRoleAddResponse> {
        let (credentials, pb::AuthRoleAddRequest { name }) = unpack(request);
        let header = self.change(Command::RoleAdd(command::RoleAdd { name }), &credentials).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> RpcResult<pb::AuthRoleGetResponse> {
        let (credentials, pb::AuthRoleGetRequest { role }) = unpack(request);
        let auth = self
            .auth_for(&credentials, |auth, principal| {
                auth.user(principal.name()).is_some_and(|user| user.has_role(&role))
            })
            .await?;
        let permissions = auth.role(&role).ok_or_else(|| rejected(AuthRejection::RoleNotFound))?;
        let perm = permissions.iter().map(|permission| authpb::Permission {
            perm_type: permission.kind,
            key: permission.key.clone(),
            range_end: permission.range_end.clone(),
        });
        Ok(Response::new(pb::AuthRoleGetResponse { header: self.header(0), perm: perm.collect() }))
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> RpcResult<pb::AuthRoleListResponse> {
        let auth = self.auth_for(&unpack(request).0, |_, _| false).await?;
        let roles = auth.roles().map(|(name, _)| name.to_owned()).collect();
        Ok(Response::new(pb::AuthRoleListResponse { header: self.header(0), roles }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> RpcResult<pb::AuthRoleDeleteResponse> {
        let (credentials, pb::AuthRoleDeleteRequest { role }) = unpack(request);
        let header = self
            .change(Command::RoleDelete(command::RoleDelete { name: role }), &credentials)
            .await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> RpcResult<pb::AuthRoleGrantPermissionResponse> {
        let (credentials, pb::AuthRoleGrantPermissionRequest { name, perm }) = unpack(request);
        let permission = perm.map(|perm| command::Permission {
            kind: perm.perm_type,
            key: perm.key,
            range_end: perm.range_end,
        });
        let grant = command::RoleGrantPermission { name, permission };
        self.server.read.linearizable().await?;
        let add = Command::RoleAddPermission(grant.clone());
        let command = match self.server.state.auth().plan_grant(&grant) {
            GrantPlan::Add if self.server.propose.is_supported(&add) => add,
            GrantPlan::Add | GrantPlan::Replace => Command::RoleGrantPermission(grant),
            GrantPlan::RevokeFirst => {
                let command::Permission { key, range_end, .. } =
                    grant.permission.clone().unwrap_or_default();
                let revoke =
                    command::RoleRevokePermission { role: grant.name.clone(), key, range_end };
                self.change(Command::RoleRevokePermission(revoke), &credentials).await?;
                Command::RoleGrantPermission(grant)
            }
        };
        let header = self.change(command, &credentials).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> RpcResult<pb::AuthRoleRevokePermissionResponse> {
        let (credentials, pb::AuthRoleRevokePermissionRequest { role, key, range_end }) =
            unpack(request);
        let revoke = command::RoleRevokePermission { role, key, range_end };
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse {
            header: self.change(Command::RoleRevokePermission(revoke), &credentials).await?,
        }))
    }
}
