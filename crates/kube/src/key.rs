//! The layout of Kubernetes' keys: `PREFIX/DIRECTORY/[NAMESPACE/]NAME`. The directory of a built-in
//! resource is usually its plural. Custom resources, their definitions and API services have
//! `GROUP/PLURAL`; only a group contains a dot.

use crate::kinds::{Kind, Policy, Trait};
use crate::{Encoding, encoding, metadata};
use serde_json::Value;

const DEFAULT_PREFIX: &str = "/registry/";
/// Resources whose directory shows where an unusual prefix ends, if the value does not.
const WELL_KNOWN: &str = "configmaps controllerrevisions cronjobs daemonsets deployments endpoints \
    endpointslices events ingresses jobs leases masterleases namespaces nodes \
    persistentvolumeclaims persistentvolumes pods ranges replicasets rolebindings roles secrets \
    serviceaccounts services statefulsets";

/// The parts of an object's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key<'a> {
    /// The API server's `--etcd-prefix`, with a final slash.
    pub prefix: &'a str,
    /// Such as `pods`, `services/specs` or `example.com/widgets`.
    pub directory: &'a str,
    /// The API group if the key has it, or else empty.
    pub group: &'a str,
    /// The plural by which the API knows the resource.
    pub resource: &'a str,
    /// `None` for a cluster-scoped object.
    pub namespace: Option<&'a str>,
    /// The object's name.
    pub name: &'a str,
}

impl<'a> Key<'a> {
    /// Splits a key under a known prefix, whose final slash is optional.
    pub fn parse(prefix: &str, key: &'a [u8]) -> Option<Self> {
        let key = std::str::from_utf8(key).ok()?;
        let path = key.strip_prefix(prefix.trim_end_matches('/'))?.strip_prefix('/')?;
        let (first, rest) = path.split_once('/')?;
        let group = if first.contains('.') { first } else { "" };
        let is_nested = !group.is_empty() || first == "services";
        let (plural, rest) = if is_nested { rest.split_once('/')? } else { (first, rest) };
        let directory = &path[..path.len() - rest.len() - 1];
        let (namespace, name) = match rest.split_once('/') {
            Some((namespace, name)) => (Some(namespace), name),
            None => (None, rest),
        };
        (!name.contains('/') && !path.split('/').any(str::is_empty)).then_some(Self {
            prefix: &key[..key.len() - path.len()],
            directory,
            group,
            resource: Kind::at(directory).map_or(plural, |kind| kind.resource),
            namespace,
            name,
        })
    }

    /// Whether it belongs to an event, a lease or an allocator, whose old state must not return.
    pub fn is_transient(&self) -> bool {
        Kind::at(self.directory).is_some_and(|kind| kind.policy == Policy::Transient)
    }

    /// Whether it belongs to a built-in kind with this trait.
    pub fn has(&self, wanted: Trait) -> bool {
        Kind::at(self.directory).is_some_and(|kind| kind.traits.contains(&wanted))
    }

    /// Splits a key under any prefix, so that the parts agree with the object in `value`. For an
    /// empty or unreadable value the prefix is a guess.
    pub fn infer(key: &'a [u8], value: &[u8]) -> Option<Self> {
        Self::infer_from(key, value, metadata(value).ok().as_ref())
    }

    pub(crate) fn infer_from(key: &'a [u8], value: &[u8], object: Option<&Value>) -> Option<Self> {
        let text = std::str::from_utf8(key).ok()?;
        // At most four segments follow the prefix. Shorter prefixes are tried first.
        let ends = text.rmatch_indices('/').take(4);
        let mut splits: Vec<_> = ends.filter_map(|(at, _)| Self::parse(&text[..at], key)).collect();
        splits.reverse();
        let find = |fits: &dyn Fn(&Self) -> bool| splits.iter().copied().find(fits);
        let by_object = object.and_then(|object| {
            let group = object["apiVersion"].as_str()?.split('/').next()?;
            let namespace =
                object["metadata"]["namespace"].as_str().filter(|name| !name.is_empty());
            find(&|key| {
                object["metadata"]["name"] == key.name
                    && key.namespace == namespace
                    && ["", group].contains(&key.group)
            })
        });
        let may_guess =
            value.is_empty() || !matches!(encoding(value), Encoding::Json | Encoding::Other);
        let is_well_known =
            |key: &Self| key.group.is_empty() && WELL_KNOWN.split(' ').any(|it| it == key.resource);
        by_object
            .or_else(|| find(&|key| key.prefix == DEFAULT_PREFIX))
            .or_else(|| find(&|key| may_guess && is_well_known(key)))
            .or_else(|| find(&|key| may_guess && key.prefix.ends_with(DEFAULT_PREFIX)))
            .or_else(|| {
                find(&|key| encoding(value) == Encoding::Encrypted && !key.group.is_empty())
            })
    }
}
