//! Makes roles read-only on the source. Permissions are checked when a write is applied, so no
//! write of their users follows the change in the log.

use super::side::Side;
use super::{RETRY_DELAY, Step, Stop, say};
use rusd_client::pb::authpb::{Permission, permission::Type};
use rusd_client::pb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserGetRequest, AuthUserGetResponse, AuthUserListRequest,
    AuthUserListResponse,
};
use rusd_ctl::client::{User, method, prefix_end};
use rusd_ctl::settings::Settings;
use rusd_gocompat::{quote, shell_quote};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the copier tries to make the source writable again.
const UNDO_TIMEOUT: Duration = Duration::from_secs(30);

/// The permissions to take away.
pub struct Freeze<'a> {
    side: &'a Side<'a>,
    roles: &'a [String],
    /// Each with its role.
    writable: Vec<(String, Permission)>,
    /// The other roles that may write to the range, apart from root.
    pub others: Vec<String>,
    /// Whether one of the roles has a permission that is read-only already.
    pub has_read_only: bool,
    /// Whether a request to freeze has had no response.
    is_unanswered: Cell<bool>,
}

impl<'a> Freeze<'a> {
    /// Checks that the roles can be frozen without affecting other keys. It changes nothing.
    pub async fn plan(side: &'a Side<'a>, roles: &'a [String]) -> Step<Self> {
        let mut freeze = Self {
            side,
            roles,
            writable: Vec::new(),
            others: Vec::new(),
            has_read_only: false,
            is_unanswered: Cell::new(false),
        };
        if roles.is_empty() {
            return Ok(freeze);
        }
        let status: AuthStatusResponse =
            side.call(method::AUTH_STATUS.idempotent(), &AuthStatusRequest {}).await?;
        if !status.enabled {
            return Err(Stop::Failed(
                "authentication is off on the source, so a role stops nobody. Stop the writers, \
                 and omit --freeze-role"
                    .into(),
            ));
        }
        for role in roles {
            if role == "root" {
                return Err(Stop::Failed("the role root cannot be made read-only".into()));
            }
            let permissions = freeze.overlapping(role).await?;
            if permissions.is_empty() {
                let keys = &side.keys.described;
                return Err(Stop::Failed(format!(
                    "the role {} has no access to {keys}",
                    quote(role)
                )));
            }
            freeze.has_read_only |= !permissions.iter().all(may_write);
            for permission in permissions.into_iter().filter(may_write) {
                freeze.check(role, &permission)?;
                freeze.writable.push((role.clone(), permission));
            }
        }
        let all: AuthRoleListResponse =
            side.call(method::ROLE_LIST, &AuthRoleListRequest {}).await?;
        for role in all.roles.into_iter().filter(|role| role != "root" && !roles.contains(role)) {
            if freeze.overlapping(&role).await?.iter().any(may_write) {
                freeze.others.push(role);
            }
        }
        freeze.check_users().await.map(|()| freeze)
    }

    /// A user who is also root would go on writing.
    async fn check_users(&self) -> Step {
        let all: AuthUserListResponse =
            self.side.call(method::USER_LIST, &AuthUserListRequest {}).await?;
        for name in all.users.into_iter().filter(|name| name != "root") {
            let request = AuthUserGetRequest { name };
            let AuthUserGetResponse { roles, .. } =
                self.side.call(method::USER_GET, &request).await?;
            if roles.iter().any(|role| role == "root")
                && roles.iter().any(|role| self.roles.contains(role))
            {
                return Err(Stop::Failed(format!(
                    "the user {} also has the role root, so the freeze would not stop it. Revoke \
                     one of its roles",
                    quote(&request.name)
                )));
            }
        }
        Ok(())
    }

    fn check(&self, role: &str, permission: &Permission) -> Step {
        let keys = self.side.keys;
        let ends_inside = match &permission.range_end[..] {
            [] => true,
            _ if keys.end == [0] => true,
            end => end != [0] && end <= &keys.end[..],
        };
        let is_inside = (keys.key == [0] || keys.contains(&permission.key)) && ends_inside;
        let problem = match permission.perm_type() {
            _ if !is_inside => "also lets it write keys that are not copied",
            Type::Write => "is for writing only, and freezing it would allow reads",
            _ => return Ok(()),
        };
        Err(Stop::Failed(format!(
            "the permission of the role {} for {} {problem}. Change the permission, or stop the \
             writers and omit --freeze-role",
            quote(role),
            quote(&permission.key)
        )))
    }

    /// A role's permissions that cover any key of the range.
    async fn overlapping(&self, role: &str) -> Step<Vec<Permission>> {
        let request = AuthRoleGetRequest { role: role.into() };
        let mut found: AuthRoleGetResponse = self.side.call(method::ROLE_GET, &request).await?;
        let keys = self.side.keys;
        found.perm.retain(|it| {
            keys.contains(&it.key)
                || (it.key < keys.key && (it.range_end == [0] || it.range_end > keys.key))
        });
        Ok(found.perm)
    }

    /// Whether there is nothing to take away. Then only the operator can have stopped the writers.
    pub fn is_empty(&self) -> bool {
        self.writable.is_empty()
    }

    pub async fn apply(&self) -> Step {
        // A grant is not repeated. That could leave the first one in flight, to be applied after
        // the source is writable again.
        self.is_unanswered.set(true);
        for (role, permission) in &self.writable {
            self.grant(role, Permission { perm_type: Type::Read.into(), ..permission.clone() })
                .await?;
        }
        self.is_unanswered.set(false);
        // etcd adds a permission instead of replacing it if the role has another with that key.
        for role in self.roles {
            if self.overlapping(role).await?.iter().any(may_write) {
                return Err(Stop::Failed(format!("the role {} can still write", quote(role))));
            }
        }
        Ok(())
    }

    pub fn may_be_in_flight(&self) -> bool {
        self.is_unanswered.get()
    }

    /// Gives the permissions back, and waits out an election for that.
    pub async fn undo(&self) -> Step {
        let deadline = Instant::now() + UNDO_TIMEOUT;
        let mut result = Ok(());
        for (role, permission) in &self.writable {
            let granted = loop {
                match self.grant(role, permission.clone()).await {
                    Err(Stop::Retry(_)) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
                    granted => break granted,
                }
            };
            result = result.and(granted);
        }
        result
    }

    async fn grant(&self, role: &str, permission: Permission) -> Step {
        let request = AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(permission) };
        let granting = self.side.call(method::ROLE_GRANT_PERMISSION, &request);
        granting.await.map(|_: AuthRoleGrantPermissionResponse| ())
    }

    /// Prints the command that does what [`Self::undo`] does. It uses variables, because etcdctl
    /// refuses a flag whose variable is set. It asks for the password, if there is one.
    pub fn print_undo(&self) {
        let Settings { secure, user, .. } = &self.side.cluster.settings;
        let name = if let User::Password(name, _) = user { &name[..] } else { "" };
        let variables = [
            ("ENDPOINTS", &self.side.address()[..]),
            ("CACERT", &secure.ca_file),
            ("CERT", &secure.certificate),
            ("KEY", &secure.key),
            ("USER", name),
        ]
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("ETCDCTL_{name}={}", shell_quote(value)))
        .collect::<Vec<_>>()
        .join(" ");
        let word = |bytes: &[u8]| shell_quote(String::from_utf8_lossy(bytes));
        let command = |(role, it): &(String, Permission)| {
            let (flag, end) = match &it.range_end[..] {
                [] => ("", String::new()),
                [0] => (" --from-key", String::new()),
                end if end == prefix_end(&it.key) => (" --prefix", String::new()),
                end => ("", format!(" {}", word(end))),
            };
            let key = word(if it.key == [0] { b"" } else { &it.key });
            let role = shell_quote(role);
            format!(
                "{variables} etcdctl role grant-permission{flag} -- {role} readwrite {key}{end}"
            )
        };
        say(format_args!("  {}", Vec::from_iter(self.writable.iter().map(command)).join(" && ")));
    }
}

fn may_write(permission: &Permission) -> bool {
    permission.perm_type() != Type::Read
}
