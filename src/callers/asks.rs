//! Request sampling: the methods and keys of some of a client's recent requests.
//!
//! Only a sample is kept, so most requests cost just a random number. Writes are sampled
//! separately, because a client that filled the store may only have read since.

use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

/// Number of reads, and of writes, kept per client. A thousand clients take at most 5 MB.
const KEPT: usize = 16;
/// Keys are truncated to this length, which covers a Kubernetes resource and namespace.
const KEY_BYTES_MAX: usize = 96;
/// Once a client's sample is full, one in this many requests is recorded.
const ONE_IN: u32 = 16;
/// Keys are grouped if they share this many path segments after the queried prefix.
const DEPTH: usize = 2;
/// Maximum number of groups reported per client. More wouldn't fit on a line.
const GROUPS_MAX: usize = 3;

/// One sampled request.
#[derive(Debug)]
struct Noted {
    method: &'static str,
    key: Box<[u8]>,
}

/// Requests of one method for keys with a common prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ask {
    /// Such as `Put`.
    pub method: &'static str,
    /// The longest common prefix of the keys.
    pub prefix: Vec<u8>,
    /// Whether the method may change keys.
    pub may_write: bool,
}

/// The sample of one client: reads first, writes second.
#[derive(Debug, Default)]
pub struct Asks(Mutex<[VecDeque<Noted>; 2]>);

impl Asks {
    /// Whether to sample a request, given how many of its kind the client has made.
    pub fn wants(calls: u64) -> bool {
        calls <= KEPT as u64 || rand::random_ratio(1, ONE_IN)
    }

    /// Records a request, evicting the oldest of its kind.
    pub fn note(&self, method: &'static str, key: &[u8], may_write: bool) {
        let noted = Noted { method, key: key[..key.len().min(KEY_BYTES_MAX)].into() };
        let mut both = self.0.lock();
        let kept = &mut both[usize::from(may_write)];
        if kept.len() == KEPT {
            kept.pop_front();
        }
        kept.push_back(noted);
    }

    /// Returns the most frequent request groups under `prefix`, writes first.
    pub fn within(&self, prefix: &[u8]) -> Vec<Ask> {
        let prefix = &prefix[..prefix.len().min(KEY_BYTES_MAX)];
        let both = self.0.lock();
        let mut groups: BTreeMap<(&str, &[u8]), (Ask, usize)> = BTreeMap::new();
        for (kept, may_write) in both.iter().zip([false, true]) {
            for Noted { method, key } in kept.iter().filter(|noted| noted.key.starts_with(prefix)) {
                let first = || (Ask { method, prefix: key.to_vec(), may_write }, 0);
                let (ask, count) = groups.entry((method, group(key, prefix.len()))).or_insert_with(first);
                let common = ask.prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
                ask.prefix.truncate(common);
                *count += 1;
            }
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort_by_key(|(ask, count)| Reverse((ask.may_write, *count)));
        groups.into_iter().take(GROUPS_MAX).map(|(ask, _)| ask).collect()
    }
}

/// Truncates a key after the first path segments past `from`. The last segment never counts, and a
/// leading slash doesn't end one.
fn group(key: &[u8], from: usize) -> &[u8] {
    let slashes = (from + 1..key.len()).filter(|at| key[*at] == b'/');
    &key[..slashes.take(DEPTH).last().map_or(from, |at| at + 1)]
}

#[test]
fn keys_that_begin_alike_are_told_together() {
    let asks = Asks::default();
    let within = |prefix: &str| -> Vec<String> {
        asks.within(prefix.as_bytes()).iter().map(|ask| format!("{} {}", ask.method, ask.prefix.escape_ascii())).collect()
    };
    for key in ["/registry/pods/a/1", "/registry/events/a/1", "/registry/events/b/2"] {
        asks.note("Txn", key.as_bytes(), true);
    }
    (0..1000).for_each(|number| asks.note("Range", format!("flag{}", number % 20).as_bytes(), false));
    assert_eq!(within(""), ["Txn /registry/events/", "Txn /registry/pods/a/1", "Range flag"]);
    assert_eq!(within("/registry/events/"), ["Txn /registry/events/a/1", "Txn /registry/events/b/2"]);
    assert_eq!(within("/other"), [""; 0]);
    asks.note("Put", &[b'k'; 100_000], true);
    assert_eq!(asks.within(&[b'k'; 200])[0].prefix.len(), KEY_BYTES_MAX);
    assert_eq!(asks.0.lock().iter().map(VecDeque::len).collect::<Vec<_>>(), [KEPT, 4]);
}
