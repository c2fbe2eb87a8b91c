//! Who may write the copied keys of a cluster. An *ordinary* user is one without the role root,
//! whom permissions can stop.

use super::side::{Side, each};
use super::{Step, Stop};
use crate::kv::range::KeyRange;
use prost::Message;
use rusd_client::pb::authpb::{Permission, permission::Type};
use rusd_client::pb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthStatusRequest, AuthStatusResponse, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserListRequest, AuthUserListResponse,
};
use rusd_ctl::client::{Method, method};
use rusd_gocompat::quote;
use std::collections::BTreeMap;

/// The users and roles of a cluster with authentication.
pub struct Access {
    /// Each role's permissions that cover a key of the range.
    pub roles: BTreeMap<String, Vec<Permission>>,
    /// Each user's roles.
    pub users: BTreeMap<String, Vec<String>>,
}

pub async fn status(side: &Side<'_>) -> Step<AuthStatusResponse> {
    side.call(method::AUTH_STATUS.idempotent(), &AuthStatusRequest {}).await
}

impl Access {
    /// `None` if authentication is off. It needs root.
    pub async fn read(side: &Side<'_>) -> Step<Option<Self>> {
        let (status, roles, users) = tokio::try_join!(
            status(side),
            side.call::<AuthRoleListResponse>(method::ROLE_LIST, &AuthRoleListRequest {}),
            side.call::<AuthUserListResponse>(method::USER_LIST, &AuthUserListRequest {}),
        )?;
        if !status.enabled {
            return Ok(None);
        }
        let roles = each(roles.roles, async |role| {
            let request = AuthRoleGetRequest { role };
            let mut found: AuthRoleGetResponse =
                unless_deleted(side, method::ROLE_GET, &request).await?;
            found.perm.retain(|permission| span(permission, side.keys).is_some());
            Ok((request.role, found.perm))
        });
        let users = each(users.users, async |name| {
            let request = AuthUserGetRequest { name };
            let found: AuthUserGetResponse =
                unless_deleted(side, method::USER_GET, &request).await?;
            Ok((request.name, found.roles))
        });
        let (roles, users) = tokio::try_join!(roles, users)?;
        Ok(Some(Self { roles: roles.into_iter().collect(), users: users.into_iter().collect() }))
    }

    /// Each permission with which an ordinary user may write, with that user and the role.
    pub fn writers(&self) -> impl Iterator<Item = (&String, &String, &Permission)> {
        self.grants().filter(|(.., permission)| may_write(permission))
    }

    /// The same for all permissions.
    pub fn grants(&self) -> impl Iterator<Item = (&String, &String, &Permission)> {
        let ordinary = self.users.iter().filter(|(_, roles)| !has_root(roles));
        let held = ordinary.flat_map(|(user, roles)| roles.iter().map(move |role| (user, role)));
        held.flat_map(|(user, role)| {
            self.roles
                .get(role)
                .into_iter()
                .flatten()
                .map(move |permission| (user, role, permission))
        })
    }

    /// Fails unless a user of the source can write here what `needed` lets it write there. If no
    /// user has that name here, any ordinary user may stand for it.
    pub fn admit(&self, user: &String, needed: &Permission, keys: &KeyRange) -> Step {
        let namesake = self.users.get(user);
        let own = self.writers().filter(|(name, ..)| namesake.is_none() || *name == user);
        let granted = own.filter_map(|(.., permission)| span(permission, keys)).collect();
        if namesake.is_some_and(|roles| has_root(roles))
            || span(needed, keys).is_none_or(|needed| covers(granted, needed))
        {
            return Ok(());
        }
        Err(Stop::Failed(format!(
            "the user {} could not write {} on the target. Create it there, and give its role that \
             permission with `etcdctl role grant-permission`. If the keys were moved away from \
             there, the role is still read-only",
            quote(user),
            quote(&needed.key)
        )))
    }
}

pub fn has_root(roles: &[String]) -> bool {
    roles.iter().any(|role| role == "root")
}

/// Reads a listed user or role. One that has been deleted since grants nothing.
async fn unless_deleted<A: Message + Default>(
    side: &Side<'_>,
    method: Method,
    request: &(impl Message + Clone),
) -> Step<A> {
    match side.try_call(method, request).await {
        Err(failure) if failure.reason().ends_with(" name not found") => Ok(A::default()),
        result => result.map_err(|failure| side.stop(failure)),
    }
}

pub fn may_write(permission: &Permission) -> bool {
    permission.perm_type() != Type::Read
}

/// A place in the order of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Bound {
    Before(Vec<u8>),
    End,
}

fn bounds(key: &[u8], range_end: &[u8]) -> (Bound, Bound) {
    let end = match range_end {
        [] => Bound::Before([key, &[0]].concat()),
        [0] => Bound::End,
        end => Bound::Before(end.into()),
    };
    (Bound::Before(key.max(&[0]).into()), end)
}

/// The part of the range that a permission covers, if any.
fn span(permission: &Permission, keys: &KeyRange) -> Option<(Bound, Bound)> {
    let (own, range) =
        (bounds(&permission.key, &permission.range_end), bounds(&keys.key, &keys.end));
    Some((own.0.max(range.0), own.1.min(range.1))).filter(|(start, end)| start < end)
}

/// Whether a permission covers only keys of the range.
pub fn is_inside(permission: &Permission, keys: &KeyRange) -> bool {
    span(permission, keys) == Some(bounds(&permission.key, &permission.range_end))
}

fn covers(mut granted: Vec<(Bound, Bound)>, (mut reached, end): (Bound, Bound)) -> bool {
    granted.sort();
    for (from, to) in granted {
        if from <= reached {
            reached = reached.max(to);
        }
    }
    reached >= end
}

#[test]
fn permissions_cover_a_range_together_and_without_a_gap() {
    let covered = |granted: &[(&str, &str)]| {
        let granted = granted.iter().map(|(key, end)| bounds(key.as_bytes(), end.as_bytes()));
        covers(granted.collect(), bounds(b"b", b"e"))
    };
    assert!(covered(&[("c", "\0"), ("a", "c")]));
    assert!(!covered(&[("a", "c"), ("c", ""), ("d", "f")]));
    assert!(!covered(&[]));
}
