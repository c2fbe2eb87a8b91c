//! Makes roles read-only on the source. Permissions are checked when a write is applied, so no
//! write of their users follows the change in the log.

use super::access::{self, Access, has_root, is_inside, may_write};
use super::side::Side;
use super::{RETRY_DELAY, Step, Stop, say};
use rusd_client::pb::authpb::{Permission, permission::Type};
use rusd_client::pb::{AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse};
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
    /// The roles' permissions within the range, each with its role.
    permissions: Vec<(String, Permission)>,
    /// Whether a request to freeze has had no response.
    is_unanswered: Cell<bool>,
    /// The source's auth revision after the freeze.
    frozen_at: Cell<Option<u64>>,
}

impl<'a> Freeze<'a> {
    /// Checks that freezing the roles stops all ordinary writers, and affects no other keys. It
    /// changes nothing.
    pub fn plan(side: &'a Side<'a>, access: &Access, roles: &[String]) -> Step<Self> {
        let mut permissions = Vec::new();
        for role in roles {
            let own = access.roles.get(role).map_or(&[][..], Vec::as_slice);
            let users = || {
                access.users.iter().filter(|(name, roles)| *name != "root" && roles.contains(role))
            };
            let unfit = |permission: &&Permission| match permission.perm_type() {
                Type::Read => false,
                Type::Write => true,
                Type::Readwrite => !is_inside(permission, side.keys),
            };
            let problem = if role == "root" {
                "cannot be made read-only".into()
            } else if own.is_empty() {
                format!("has no access to {}", side.keys.described)
            } else if let Some(permission) = own.iter().find(unfit) {
                let fault = match is_inside(permission, side.keys) {
                    true => "is for writing only, and freezing it would allow reads",
                    false => "also lets it write keys that are not copied",
                };
                format!("has a permission for {} that {fault}", quote(&permission.key))
            } else if let Some((user, _)) = users().find(|(_, roles)| has_root(roles)) {
                format!("would not stop the user {}, who also has the role root", quote(user))
            } else if users().next().is_none() {
                "has no user, so freezing it stops nobody".into()
            } else {
                permissions.extend(own.iter().map(|permission| (role.clone(), permission.clone())));
                continue;
            };
            return Err(Stop::Failed(format!(
                "the role {} {problem}. Change that, or stop the writers and omit --freeze-role",
                quote(role)
            )));
        }
        check_writers(access, roles)?;
        Ok(Self { side, permissions, is_unanswered: Cell::new(false), frozen_at: Cell::new(None) })
    }

    fn writable(&self) -> impl Iterator<Item = &(String, Permission)> {
        self.permissions.iter().filter(|(_, permission)| may_write(permission))
    }

    /// Whether the roles are read-only already, as after a cut-over that was killed.
    pub fn is_done(&self) -> bool {
        self.writable().next().is_none()
    }

    pub async fn apply(&self) -> Step {
        // A grant is not repeated. That could leave the first one in flight, to be applied after
        // the source is writable again.
        self.is_unanswered.set(true);
        // Granting what a role has already still changes the auth revision. An earlier cut-over
        // that wakes up sees that, and leaves the source read-only.
        for (role, permission) in
            self.writable().chain(self.permissions.first().filter(|_| self.is_done()))
        {
            self.grant(role, Permission { perm_type: Type::Read.into(), ..permission.clone() })
                .await?;
        }
        self.is_unanswered.set(false);
        Ok(())
    }

    /// Checks that no ordinary user can write. Permissions may have changed since the plan. And
    /// etcd adds a permission instead of replacing it if the role has another with that key.
    pub async fn verify(&self) -> Step {
        self.frozen_at.set(Some(access::status(self.side).await?.auth_revision));
        check_writers(&Access::read(self.side).await?.ok_or_else(without_authentication)?, &[])
    }

    /// Whether users or roles are known to have changed since the freeze.
    pub async fn is_superseded(&self) -> bool {
        let Some(own) = self.frozen_at.get() else { return false };
        access::status(self.side).await.is_ok_and(|status| status.auth_revision != own)
    }

    pub fn may_be_in_flight(&self) -> bool {
        self.is_unanswered.get()
    }

    /// Gives the permissions back, and waits out an election for that.
    pub async fn undo(&self) -> Step {
        let deadline = Instant::now() + UNDO_TIMEOUT;
        let mut result = Ok(());
        for (role, permission) in self.writable() {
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
        say(format_args!("  {}", Vec::from_iter(self.writable().map(command)).join(" && ")));
    }
}

/// Fails if an ordinary user can write through a role that will not be frozen.
fn check_writers(access: &Access, frozen: &[String]) -> Step {
    let Some((user, role, _)) = access.writers().find(|(_, role, _)| !frozen.contains(role)) else {
        return Ok(());
    };
    Err(Stop::Failed(format!(
        "the user {} could go on writing to the source, through the role {}. Name that role in \
         --freeze-role, or revoke it",
        quote(user),
        quote(role)
    )))
}

pub fn without_authentication() -> Stop {
    Stop::Failed(
        "authentication is off on the source, so a role stops nobody. Stop the writers, and omit \
         --freeze-role"
            .into(),
    )
}
