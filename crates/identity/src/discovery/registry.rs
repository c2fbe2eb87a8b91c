//! etcd's v3 discovery protocol (`--discovery-token`, `--discovery-endpoints`): the members of a
//! new cluster register in a registry that another cluster stores.
//!
//! | key below `/_etcd/registry/TOKEN/` | value | written by |
//! |---|---|---|
//! | `_config/size` | the number of initial members | the operator, beforehand |
//! | `members/ID` | `NAME=URL,...`, its peer URLs | the member with this id |
//!
//! The first `size` members to register form the cluster. The format is etcd's, so either can host
//! the registry for the other, and each sees the other's entries. The registry is trusted: it
//! decides who the members are.

use super::service::{DiscoveryClient, ServiceError};
use rusd_client::pb::KeyValue;
use rusd_client::{Code, RpcError};
use rusd_config::{Registry, urls};

const ROOT: &str = "/_etcd/registry";

/// Why discovery failed; the messages are etcd's.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum RegistryError {
    #[error(transparent)]
    Service(#[from] ServiceError),
    #[error("discovery: size key not found")]
    NoSize,
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: cluster is full")]
    Full,
    #[error("discovery: invalid peer URL")]
    BadUrl,
}

/// Registers this member, and returns the cluster once all its members have registered. Waits
/// indefinitely.
///
/// # Errors
/// The registry doesn't know the token, is full without this member, or can't be used.
pub async fn join(
    settings: &Registry,
    id: u64,
    ours: &str,
) -> Result<urls::Cluster, RegistryError> {
    let root = root(&settings.token);
    let mut registration = Registration {
        service: DiscoveryClient::new(settings).await?,
        own: format!("{root}/members/{id:x}"),
        root,
    };
    let (discovery_token, discovery_endpoints) = (&settings.token, settings.endpoints.join(","));
    match registration.join(ours).await {
        Ok(text) => {
            tracing::info!(
                discovery_token,
                discovery_endpoints,
                cluster = text,
                "discovery joined cluster successfully"
            );
            urls::parse_cluster(&text).map_err(|_| RegistryError::BadUrl)
        }
        Err(error) => {
            tracing::error!(discovery_token, discovery_endpoints, %error, "discovery failed to join cluster");
            Err(error)
        }
    }
}

/// Returns the key prefix of a cluster. A token may contain slashes; the path is cleaned as in
/// etcd.
fn root(token: &str) -> String {
    let mut parts: Vec<&str> = ROOT.split('/').skip(1).collect();
    for part in token.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// One member's registration.
struct Registration<'a> {
    service: DiscoveryClient<'a>,
    root: String,
    own: String,
}

/// The contents of the registry.
struct RegistryState {
    size: usize,
    members: Vec<RegisteredMember>,
    revision: i64,
}

/// A member that has registered.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RegisteredMember {
    since: i64,
    key: String,
    urls: String,
}

impl Registration<'_> {
    /// Returns the cluster in the format of `--initial-cluster`.
    async fn join(&mut self, ours: &str) -> Result<String, RegistryError> {
        self.size_and_members().await?;
        self.service.write(&self.own, ours).await;
        tracing::info!(
            memberKey = self.own,
            memberInfo = ours,
            "register member itself successfully"
        );
        let RegistryState { size, mut members, mut revision } = self.size_and_members().await?;
        while members.len() < size {
            let ended = self.wait(size, &mut members, revision).await;
            let Err(status) = ended else { break };
            // The missed events may be compacted, so read everything again.
            self.service.back_off("waiting for peers", &status).await;
            (members, revision) = self.members().await;
        }
        cluster(&members, size)
    }

    /// Reads the size and the members. Fails if the cluster is full without this member.
    async fn size_and_members(&mut self) -> Result<RegistryState, RegistryError> {
        let response = self.service.read(&format!("{}/_config/size", self.root), "").await;
        let size = size(&response.kvs.first().ok_or(RegistryError::NoSize)?.value)
            .ok_or(RegistryError::BadSize)?;
        let (members, revision) = self.members().await;
        let others = members.iter().take_while(|member| member.key != self.own).count();
        if others >= size {
            Err(RegistryError::Full)
        } else {
            Ok(RegistryState { size, members, revision })
        }
    }

    async fn members(&mut self) -> (Vec<RegisteredMember>, i64) {
        let (first, end) = self.range();
        let response = self.service.read(&first, &end).await;
        let mut members = Vec::new();
        response.kvs.iter().for_each(|kv| add(&mut members, kv));
        (members, response.header.map_or(0, |header| header.revision))
    }

    /// All keys that begin with `members`.
    fn range(&self) -> (String, String) {
        (format!("{}/members", self.root), format!("{}/membert", self.root))
    }

    /// Adds the members that register after `revision`, until there are enough.
    async fn wait(
        &self,
        size: usize,
        members: &mut Vec<RegisteredMember>,
        revision: i64,
    ) -> Result<(), RpcError> {
        let (first, end) = self.range();
        let mut responses = self.service.watch(&first, &end, revision.saturating_add(1)).await?;
        tracing::info!(
            clusterSize = size,
            found_peers = members.len(),
            "waiting for peers from discovery service"
        );
        while members.len() < size {
            let response = responses
                .message()
                .await?
                .ok_or_else(|| RpcError::new(Code::Unavailable, "the watch stream was closed"))?;
            if response.canceled {
                return Err(RpcError::new(Code::Unavailable, response.cancel_reason));
            }
            response
                .events
                .iter()
                .filter_map(|event| event.kv.as_ref())
                .for_each(|kv| add(members, kv));
        }
        tracing::info!(
            clusterSize = size,
            found_peers = members.len(),
            "found all needed peers from discovery service"
        );
        Ok(())
    }
}

/// Inserts an entry in registration order, if it is valid.
fn add(members: &mut Vec<RegisteredMember>, kv: &KeyValue) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    let member =
        RegisteredMember { since: kv.create_revision, key: text(&kv.key), urls: text(&kv.value) };
    let problem = if !member.urls.contains('=') {
        "invalid peer info returned from discovery service"
    } else if members.iter().any(|known| known.key == member.key) {
        "found duplicate peer from discovery service"
    } else {
        tracing::info!(
            memberKey = member.key,
            memberInfo = member.urls,
            "found peer from discovery service"
        );
        members.push(member);
        members.sort_by_key(|member| member.since);
        return;
    };
    tracing::warn!(memberKey = member.key, memberInfo = member.urls, "{problem}");
}

fn size(text: &[u8]) -> Option<usize> {
    std::str::from_utf8(text)
        .ok()?
        .parse::<i64>()
        .ok()
        .and_then(|size| usize::try_from(size).ok())
        .filter(|size| *size > 0)
}

fn cluster(members: &[RegisteredMember], size: usize) -> Result<String, RegistryError> {
    let text =
        members.iter().take(size).map(|member| &member.urls[..]).collect::<Vec<_>>().join(",");
    urls::parse_cluster(&text).map(|_| text).map_err(|_| RegistryError::BadUrl)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &str, value: &str, create_revision: i64) -> KeyValue {
        KeyValue {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            create_revision,
            ..Default::default()
        }
    }

    #[test]
    fn a_token_is_a_path_as_in_etcd() {
        for (token, expected) in [
            ("t", "/_etcd/registry/t"),
            ("/x//y/", "/_etcd/registry/x/y"),
            ("a/../b/.", "/_etcd/registry/b"),
            ("../../..", "/"),
        ] {
            assert_eq!(root(token), expected, "{token}");
        }
    }

    #[test]
    fn the_first_members_to_register_form_the_cluster() {
        let mut members = Vec::new();
        for (key, value, since) in [
            ("m/1", "c=http://c:1", 9),
            ("m/2", "a=http://a:1,a=http://a:2", 3),
            ("m/3", "nonsense", 1),
            ("m/2", "x=http://x:1", 3),
            ("m/4", " b=http://b:1\n", 5),
        ] {
            add(&mut members, &entry(key, value, since));
        }
        let first = "a=http://a:1,a=http://a:2,b=http://b:1";
        assert_eq!(cluster(&members, 2).expect("good URLs"), first);
        assert_eq!(cluster(&members, 5).expect("good URLs"), format!("{first},c=http://c:1"));
        add(&mut members, &entry("m/5", "d=nowhere", 2));
        assert!(matches!(cluster(&members, 1), Err(RegistryError::BadUrl)));
    }

    #[test]
    fn a_size_is_a_number_above_zero() {
        for (text, expected) in [
            ("3", Some(3)),
            ("+3", Some(3)),
            ("0", None),
            ("-1", None),
            (" 3", None),
            ("x", None),
            ("", None),
        ] {
            assert_eq!(size(text.as_bytes()), expected, "{text}");
        }
    }
}
