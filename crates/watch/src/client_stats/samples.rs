//! Request sampling: the methods and keys of some of a client's recent requests.
//!
//! Only a sample is kept, so most requests cost just a random number. Writes are sampled
//! separately, because a client that filled the store may only have read since.

use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

/// Number of reads, and of writes, kept per client. A thousand clients take at most 5 MB.
const SAMPLE_SIZE: usize = 16;
/// Keys are truncated to this length, which covers a Kubernetes resource and namespace.
const MAX_KEY_BYTES: usize = 96;
/// Once a client's sample is full, one in this many requests is recorded.
const SAMPLING_PERIOD: u32 = 16;
/// Keys are grouped if they share this many path segments after the queried prefix.
const GROUP_DEPTH: usize = 2;
/// Maximum number of groups reported per client. More wouldn't fit on a line.
const MAX_GROUPS: usize = 3;

/// One sampled request.
#[derive(Debug)]
struct SampledRequest {
    method: &'static str,
    key: Box<[u8]>,
}

/// Requests of one method for keys with a common prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestGroup {
    /// Such as `Put`.
    pub method: &'static str,
    /// The longest common prefix of the keys.
    pub prefix: Vec<u8>,
    /// Whether the method may change keys.
    pub may_write: bool,
}

/// The sample of one client: reads first, writes second.
#[derive(Debug, Default)]
pub struct RequestSamples(Mutex<[VecDeque<SampledRequest>; 2]>);

impl RequestSamples {
    /// Whether to sample a request, given how many of its kind the client has made.
    pub fn should_sample(calls: u64) -> bool {
        calls <= SAMPLE_SIZE as u64 || rand::random_ratio(1, SAMPLING_PERIOD)
    }

    /// Records a request, evicting the oldest of its kind.
    pub fn record(&self, method: &'static str, key: &[u8], may_write: bool) {
        let sampled = SampledRequest { method, key: key[..key.len().min(MAX_KEY_BYTES)].into() };
        let mut both = self.0.lock();
        let kept = &mut both[usize::from(may_write)];
        if kept.len() == SAMPLE_SIZE {
            kept.pop_front();
        }
        kept.push_back(sampled);
    }

    /// Returns the most frequent request groups under `prefix`, writes first.
    pub fn within(&self, prefix: &[u8]) -> Vec<RequestGroup> {
        let prefix = &prefix[..prefix.len().min(MAX_KEY_BYTES)];
        let both = self.0.lock();
        let mut groups: BTreeMap<(&str, &[u8]), (RequestGroup, usize)> = BTreeMap::new();
        for (kept, may_write) in both.iter().zip([false, true]) {
            for SampledRequest { method, key } in
                kept.iter().filter(|sampled| sampled.key.starts_with(prefix))
            {
                let first = || (RequestGroup { method, prefix: key.to_vec(), may_write }, 0);
                let (summary, count) =
                    groups.entry((method, group(key, prefix.len()))).or_insert_with(first);
                let common = summary.prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
                summary.prefix.truncate(common);
                *count += 1;
            }
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort_by_key(|(summary, count)| Reverse((summary.may_write, *count)));
        groups.into_iter().take(MAX_GROUPS).map(|(summary, _)| summary).collect()
    }
}

/// Truncates a key after the first path segments past `from`. The last segment never counts, and a
/// leading slash doesn't end one.
fn group(key: &[u8], from: usize) -> &[u8] {
    let slashes = (from + 1..key.len()).filter(|at| key[*at] == b'/');
    &key[..slashes.take(GROUP_DEPTH).last().map_or(from, |at| at + 1)]
}

#[test]
fn keys_are_grouped_by_prefix() {
    let samples = RequestSamples::default();
    let within = |prefix: &str| -> Vec<String> {
        samples
            .within(prefix.as_bytes())
            .iter()
            .map(|summary| format!("{} {}", summary.method, summary.prefix.escape_ascii()))
            .collect()
    };
    for key in ["/registry/pods/a/1", "/registry/events/a/1", "/registry/events/b/2"] {
        samples.record("Txn", key.as_bytes(), true);
    }
    (0..1000).for_each(|number| {
        samples.record("Range", format!("flag{}", number % 20).as_bytes(), false)
    });
    assert_eq!(within(""), ["Txn /registry/events/", "Txn /registry/pods/a/1", "Range flag"]);
    assert_eq!(
        within("/registry/events/"),
        ["Txn /registry/events/a/1", "Txn /registry/events/b/2"]
    );
    assert_eq!(within("/other"), [""; 0]);
    samples.record("Put", &[b'k'; 100_000], true);
    assert_eq!(samples.within(&[b'k'; 200])[0].prefix.len(), MAX_KEY_BYTES);
    assert_eq!(samples.0.lock().iter().map(VecDeque::len).collect::<Vec<_>>(), [SAMPLE_SIZE, 4]);
}
