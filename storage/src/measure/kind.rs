//! Command type labels for metrics and logs.

use crate::command::proposal::Command;

macro_rules! kinds {
    ($($kind:ident)*) => {
        /// The type of a command, under etcd's name. Its discriminant is its index in
        /// [`Self::ALL`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        pub enum CommandKind {
            $($kind),*
        }

        impl CommandKind {
            /// All kinds.
            pub const ALL: &'static [Self] = &[$(Self::$kind),*];

            /// etcd's name.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => stringify!($kind)),*
                }
            }
        }
    };
}

kinds! {
    Put DeleteRange Txn Compaction LeaseGrant LeaseRevoke LeaseCheckpoint Alarm
    ClusterMemberAttrSet ClusterVersionSet DowngradeInfoSet Authenticate AuthEnable AuthDisable
    AuthUserAdd AuthUserDelete AuthUserChangePassword AuthUserGrantRole AuthUserRevokeRole
    AuthRoleAdd AuthRoleDelete AuthRoleGrantPermission AuthRoleRevokePermission
}

impl CommandKind {
    /// The kind of a command; `None` if it isn't a request that etcd applies.
    pub fn of(command: &Command) -> Option<Self> {
        Some(match command {
            Command::Put(_) => Self::Put,
            Command::DeleteRange(_) => Self::DeleteRange,
            Command::Txn(_) | Command::DeltaTxn(_) => Self::Txn,
            Command::Compact(_) => Self::Compaction,
            Command::LeaseGrant(_) => Self::LeaseGrant,
            Command::LeaseRevoke(_) | Command::LeaseExpire(_) => Self::LeaseRevoke,
            Command::LeaseCheckpoint(_) => Self::LeaseCheckpoint,
            Command::Alarm(_) => Self::Alarm,
            Command::PublishMember(_) => Self::ClusterMemberAttrSet,
            Command::SetClusterVersion(_) => Self::ClusterVersionSet,
            Command::SetDowngrade(_) => Self::DowngradeInfoSet,
            Command::Authenticate(_) => Self::Authenticate,
            Command::AuthEnable(_) => Self::AuthEnable,
            Command::AuthDisable(_) => Self::AuthDisable,
            Command::UserAdd(_) => Self::AuthUserAdd,
            Command::UserDelete(_) => Self::AuthUserDelete,
            Command::UserChangePassword(_) => Self::AuthUserChangePassword,
            Command::UserGrantRole(_) => Self::AuthUserGrantRole,
            Command::UserRevokeRole(_) => Self::AuthUserRevokeRole,
            Command::RoleAdd(_) => Self::AuthRoleAdd,
            Command::RoleDelete(_) => Self::AuthRoleDelete,
            Command::RoleGrantPermission(_) | Command::RoleAddPermission(_) => {
                Self::AuthRoleGrantPermission
            }
            Command::RoleRevokePermission(_) => Self::AuthRoleRevokePermission,
            Command::ChangeMember(_)
            | Command::ChangeLimits(_)
            | Command::RaiseRevision(_)
            | Command::CompactRange(_) => {
                return None;
            }
        })
    }
}
