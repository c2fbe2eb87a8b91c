//! Requests to one cluster. They keep to `--rate`, and back off while the cluster is overloaded.
//! Any other failure is left to the caller, which must check the source again after an outage.

use super::{Step, Stop, replaced};
use crate::kv::backoff::{is_transient, with_backoff};
use crate::kv::cluster::Cluster;
use crate::kv::copy_record::BOOKKEEPING;
use crate::kv::raise::{RaiseError, Raiser, Raising, WITHOUT_CALL};
use crate::kv::range::KeyRange;
use crate::undo::limits::NO_SPACE;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use rusd_client::pb::revisions::{IdentifyRequest, IdentifyResponse};
use rusd_client::pb::{
    KeyValue, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest, RangeResponse,
    ResponseHeader, StatusRequest, StatusResponse,
};
use rusd_ctl::client::{
    COMPACTED, LEASE_NOT_FOUND, Method, PERMISSION_DENIED, RpcError, User, method,
};
use std::cell::Cell;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep_until};

pub const CONCURRENT_REQUESTS: usize = 32;
/// The keys in the first page of a listing.
const MIN_PAGE_KEYS: i64 = 1000;
/// etcd counts the rest of the range for each page. So that time stays linear, a listing has about
/// this many pages at most.
const MAX_PAGES: i64 = 200;
const MAX_PAGE_KEYS: i64 = 50_000;

/// Which end of the copy a cluster is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Source,
    Target,
}

impl Role {
    /// Describes a failure at this end, with a remedy for the usual mistakes with TLS.
    pub fn describe(self, endpoints: &[String], reason: &str) -> String {
        let (name, flag) = if self == Self::Source { ("source", "from") } else { ("target", "to") };
        let advice = match reason {
            _ if reason.contains("certificate required") => {
                format!(". Give --{flag}-cert and --{flag}-key")
            }
            "EOF" if endpoints.iter().any(|url| url.starts_with("http://")) => {
                ". If it uses TLS, write https://".into()
            }
            _ => String::new(),
        };
        format!("the {name} {}: {reason}{advice}", endpoints.join(","))
    }
}

/// One cluster, and the range that is copied.
pub struct Side<'a> {
    pub cluster: &'a Cluster,
    pub keys: &'a KeyRange,
    role: Role,
    /// Bytes per second.
    pub rate: Cell<Option<u64>>,
    /// When the bytes so far are paid for.
    paced_until: Cell<Instant>,
    /// The cluster ID and the highest revision of the responses so far.
    seen: Cell<Option<(u64, i64)>>,
    /// The highest revision of any response, even of another cluster.
    highest: Cell<i64>,
    /// What the server has said since the last login.
    raising: Cell<Option<Raising>>,
    /// Whether a response of a watch was too large. The next watch must not get it again.
    pub has_overflowed: Cell<bool>,
    /// The quota of a server whose status lacks it.
    pub quota: OnceCell<Option<u64>>,
}

impl<'a> Side<'a> {
    pub fn new(cluster: &'a Cluster, keys: &'a KeyRange, role: Role, rate: Option<u64>) -> Self {
        let paced_until = Cell::new(Instant::now());
        Self {
            cluster,
            keys,
            role,
            rate: Cell::new(rate),
            paced_until,
            seen: Cell::new(None),
            highest: Cell::new(0),
            raising: Cell::new(None),
            has_overflowed: Cell::new(false),
            quota: OnceCell::new(),
        }
    }

    /// The same cluster with another range.
    pub fn over<'b>(&'b self, keys: &'b KeyRange) -> Side<'b> {
        Side::new(self.cluster, keys, self.role, self.rate.get())
    }

    /// Logs in, as each attempt must. A restored etcd does not refuse an older token, but waits
    /// until its log is as long as it was then.
    pub async fn log_in(&self) -> Step {
        self.raising.take();
        self.cluster.client.log_in().await.map_err(|failure| self.stop(failure))
    }

    pub fn highest_seen(&self) -> i64 {
        self.highest.get()
    }

    /// Its URLs, for messages.
    pub fn address(&self) -> String {
        self.cluster.client.endpoints().join(",")
    }

    /// Classifies a failed request.
    pub fn stop(&self, failure: RpcError) -> Stop {
        let message = self.role.describe(self.cluster.client.endpoints(), &failure.reason());
        // A lease may have expired just before a write that needed it or one of its keys.
        let passing = [LEASE_NOT_FOUND, "etcdserver: key not found"];
        let user = &self.cluster.settings.user;
        match &failure.text[..] {
            COMPACTED => Stop::Compacted,
            NO_SPACE => {
                Stop::Full(format!("{message}. `rusd status` shows the quota or the limit"))
            }
            text if text.contains("invalid user ID or password") && has_stray_space(user) => {
                Stop::Failed(format!(
                    "{message}. The password begins or ends with a space, or has a second line"
                ))
            }
            PERMISSION_DENIED if self.role == Role::Target => Stop::Failed(format!(
                "{message}. The user must be allowed to write the range and the keys below \
                 rusd.copy/; root is"
            )),
            _ if is_oversized(&failure) => {
                Stop::Failed(format!("{message}. Raise --max-recv-bytes"))
            }
            text if is_transient(&failure) || passing.contains(&text) => Stop::Retry(message),
            _ => Stop::Failed(message),
        }
    }

    /// Waits until `bytes` more fit into `--rate`.
    pub async fn pace(&self, bytes: usize) {
        let Some(rate) = self.rate.get() else { return };
        let start = self.paced_until.get().max(Instant::now());
        self.paced_until.set(start + Duration::from_secs_f64(bytes as f64 / rate as f64));
        sleep_until(start).await;
    }

    /// Sends a request.
    pub async fn try_call<Q: Message + Clone, A: Message + Default>(
        &self,
        method: Method,
        request: &Q,
    ) -> Result<A, RpcError> {
        with_backoff(|| self.cluster.call(method, request.clone())).await
    }

    /// Sends a request that the server may lack, or may not allow this user.
    pub async fn ask<A: Message + Default>(
        &self,
        method: Method,
        request: &(impl Message + Clone),
    ) -> Step<Option<A>> {
        self.raiser().ask(method, request.clone()).await.map_err(|failure| self.stop(failure))
    }

    /// Sends a request whose failure ends the step.
    pub async fn call<A: Message + Default>(
        &self,
        method: Method,
        request: &(impl Message + Clone),
    ) -> Step<A> {
        self.try_call(method, request).await.map_err(|failure| self.stop(failure))
    }

    /// Reads keys. The client reconnects by itself, so each response of a source must show that it
    /// is still the same cluster.
    pub async fn range(&self, request: &RangeRequest) -> Step<RangeResponse> {
        let before = self.seen.get();
        let response: RangeResponse = self.call(method::RANGE, request).await?;
        self.observe(before, response.header.unwrap_or_default())?;
        Ok(response)
    }

    fn observe(&self, before: Option<(u64, i64)>, header: ResponseHeader) -> Step {
        self.highest.set(self.highest.get().max(header.revision));
        if let Some((cluster_id, revision)) = before.filter(|_| self.role == Role::Source) {
            check_header(cluster_id, revision, header)?;
        }
        let highest = self.seen.get().map_or(0, |(_, revision)| revision);
        self.seen.set(Some((header.cluster_id, highest.max(header.revision))));
        Ok(())
    }

    /// The header of a linearizable read.
    pub async fn header(&self) -> Step<ResponseHeader> {
        let request =
            RangeRequest { key: self.keys.key.clone(), count_only: true, ..Default::default() };
        Ok(self.range(&request).await?.header.unwrap_or_default())
    }

    /// The current revision.
    pub async fn revision(&self) -> Step<i64> {
        Ok(self.header().await?.revision)
    }

    /// The number of keys in the range at a revision; 0 is the current one.
    pub async fn count(&self, revision: i64) -> Step<i64> {
        let request = |keys: &KeyRange, revision| RangeRequest {
            key: keys.key.clone(),
            range_end: keys.end.clone(),
            revision,
            count_only: true,
            ..RangeRequest::default()
        };
        let all = self.range(&request(self.keys, revision)).await?;
        if !self.keys.contains(BOOKKEEPING) {
            return Ok(all.count);
        }
        let revision =
            if revision > 0 { revision } else { all.header.unwrap_or_default().revision };
        let bookkeeping = self.range(&request(&KeyRange::prefixed(BOOKKEEPING), revision)).await?;
        Ok(all.count - bookkeeping.count)
    }

    /// Reads single keys with their values at a revision; 0 is the current one.
    pub async fn read(
        &self,
        keys: &[&[u8]],
        revision: i64,
    ) -> Result<Vec<Option<KeyValue>>, RpcError> {
        let found = with_backoff(|| self.cluster.read(keys, revision)).await?;
        self.pace(found.iter().flatten().map(Message::encoded_len).sum()).await;
        Ok(found)
    }

    /// Reads one key.
    pub async fn get(&self, key: &[u8], revision: i64) -> Step<Option<KeyValue>> {
        let request = RangeRequest { key: key.to_vec(), revision, ..RangeRequest::default() };
        Ok(self.range(&request).await?.kvs.pop())
    }

    /// The member's status; `None` if the user may not see it.
    pub async fn status(&self) -> Step<Option<StatusResponse>> {
        match self.call(method::STATUS, &StatusRequest {}).await {
            Err(Stop::Failed(_)) => Ok(None),
            status => status.map(Some),
        }
    }

    /// Looks up a lease, with its keys if they are wanted.
    pub async fn lease(&self, id: i64, keys: bool) -> Step<Option<Lease>> {
        let request = LeaseTimeToLiveRequest { id, keys };
        match self
            .try_call::<_, LeaseTimeToLiveResponse>(method::LEASE_TIME_TO_LIVE, &request)
            .await
        {
            Ok(lease) if lease.granted_ttl > 0 => {
                Ok(Some(Lease { ttl: lease.granted_ttl, keys: Some(lease.keys) }))
            }
            Ok(_) => Ok(None),
            Err(failure) if failure.is(LEASE_NOT_FOUND) => Ok(None),
            Err(failure) if keys && (failure.is(PERMISSION_DENIED) || is_oversized(&failure)) => {
                Ok(Some(Lease { ttl: 0, keys: None }))
            }
            Err(failure) => Err(self.stop(failure)),
        }
    }

    pub fn raiser(&self) -> Raiser<'a> {
        Raiser(self.cluster)
    }

    /// How the cluster's revision can be raised.
    pub async fn raising(&self) -> Step<Raising> {
        if let Some(known) = self.raising.get() {
            return Ok(known);
        }
        let raising = self.raiser().method().await.map_err(|failure| self.stop(failure))?;
        self.raising.set(Some(raising));
        Ok(raising)
    }

    /// Whether it is etcd, or a rusd that cannot raise its revision either.
    pub async fn is_etcd(&self) -> Step<bool> {
        Ok(self.raising().await? == Raising::ByWriting(WITHOUT_CALL))
    }

    /// A number that each restore changes; 0 if the cluster has none.
    pub async fn incarnation(&self) -> Step<u64> {
        let found: Option<IdentifyResponse> =
            self.ask(method::IDENTIFY, &IdentifyRequest {}).await?;
        Ok(found.unwrap_or_default().incarnation)
    }

    /// Whether the cluster has no other tenants.
    pub async fn is_alone(&self) -> Step<bool> {
        self.raiser().is_alone(self.keys).await.map_err(|failure| self.stop(failure))
    }

    /// Compacts the whole store unless it has other tenants, and returns whether it has.
    pub async fn compact_if_alone(&self, revision: i64, physical: bool) -> Step<bool> {
        let compacting = self.raiser().compact(revision, physical);
        Ok(self.is_alone().await? && compacting.await.map_err(|failure| self.stop(failure))?)
    }

    /// See [`Raiser::compact_range`].
    pub async fn compact_range(&self, revision: i64) -> Step<bool> {
        self.raiser().compact_range(self.keys, revision).await.map_err(|failure| self.stop(failure))
    }

    pub fn stop_raising(&self, error: RaiseError) -> Stop {
        match error {
            RaiseError::Request(failure) => self.stop(failure),
            impossible => Stop::Refused(impossible.to_string()),
        }
    }

    /// Lists the range from `first` on, without values and without any copier's bookkeeping.
    pub fn list(&self, first: &[u8], revision: i64) -> Listing<'_> {
        let request = RangeRequest {
            key: first.to_vec(),
            range_end: self.keys.end.clone(),
            revision,
            keys_only: true,
            ..RangeRequest::default()
        };
        Listing::new(self, request)
    }

    /// All bookkeeping keys with a prefix; none if the user may not read them.
    pub async fn read_bookkeeping(&self, prefix: &[u8]) -> Step<Vec<KeyValue>> {
        let (mut listing, mut all) = (self.list_bookkeeping(prefix), Vec::new());
        loop {
            match listing.next().await {
                Ok(Some(kv)) => all.push(kv),
                Ok(None) | Err(Stop::Failed(_)) => return Ok(all),
                Err(stop) => return Err(stop),
            }
        }
    }

    /// Reads the current bookkeeping keys with a prefix.
    pub fn list_bookkeeping(&self, prefix: &[u8]) -> Listing<'_> {
        let KeyRange { key, end, .. } = KeyRange::prefixed(prefix);
        Listing::new(self, RangeRequest { key, range_end: end, ..RangeRequest::default() })
    }
}

fn has_stray_space(user: &User) -> bool {
    matches!(user, User::Password(_, password) if password.trim() != password || password.contains('\n'))
}

/// Sends a request for each item, several at a time, and returns the results in order.
pub async fn each<I, T, F: Future<Output = Step<T>>>(
    items: impl IntoIterator<Item = I>,
    request: impl FnMut(I) -> F,
) -> Step<Vec<T>> {
    stream::iter(items).map(request).buffered(CONCURRENT_REQUESTS).try_collect().await
}

/// Checks a response of the source against an ID and a revision that it had before.
pub fn check_header(cluster_id: u64, revision: i64, header: ResponseHeader) -> Step {
    if header.cluster_id != cluster_id {
        return replaced(format!("its cluster ID is {:x}, not {cluster_id:x}", header.cluster_id));
    }
    if header.revision < revision {
        return replaced(format!("its revision fell from {revision} to {}", header.revision));
    }
    Ok(())
}

/// Whether a response has exceeded `--max-recv-bytes`.
pub fn is_oversized(failure: &RpcError) -> bool {
    failure.text.contains("message length too large")
}

/// A lease that exists.
pub struct Lease {
    /// The granted TTL in seconds.
    pub ttl: i64,
    /// `None` if they are too many, or the user may not see all of them.
    pub keys: Option<Vec<Vec<u8>>>,
}

/// The keys of a range in order, with one page in memory.
pub struct Listing<'a> {
    side: &'a Side<'a>,
    /// The request for the next page; `None` after the last.
    next: Option<RangeRequest>,
    page: VecDeque<KeyValue>,
}

impl<'a> Listing<'a> {
    fn new(side: &'a Side<'a>, request: RangeRequest) -> Self {
        let next = Some(RangeRequest { limit: MIN_PAGE_KEYS, ..request });
        Self { side, next, page: VecDeque::new() }
    }

    pub async fn next(&mut self) -> Step<Option<KeyValue>> {
        while self.page.is_empty()
            && let Some(request) = self.next.take()
        {
            let response = self.side.range(&request).await?;
            let bytes = response.encoded_len();
            self.side.pace(bytes).await;
            self.next = response.kvs.last().filter(|_| response.more).map(|last| {
                // Half of the largest response, in case later keys are longer.
                let room = self.side.cluster.settings.max_message_bytes.1 / 2;
                let fitting = (room / (bytes / response.kvs.len()).max(1)).max(1) as i64;
                let limit = (response.count / MAX_PAGES).clamp(request.limit, MAX_PAGE_KEYS);
                let key = [&last.key[..], &[0]].concat();
                RangeRequest { key, limit: limit.min(fitting), ..request.clone() }
            });
            let is_wanted = |kv: &KeyValue| !(request.keys_only && kv.key.starts_with(BOOKKEEPING));
            self.page.extend(response.kvs.into_iter().filter(is_wanted));
        }
        Ok(self.page.pop_front())
    }
}
