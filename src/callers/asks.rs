//! What a client asks for: the methods and keys of some of its last calls.
//!
//! Only a sample is kept, so that most calls pay for nothing but a random number. Writes have
//! places of their own, because whoever has filled a store may only read since then.

use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

/// How many reads, and how many writes, are kept. With a thousand clients that is 5 MB at most.
const KEPT: usize = 16;
/// How much of a key is kept. It is enough for resource and namespace of Kubernetes.
const KEY_BYTES_MAX: usize = 96;
/// One in so many calls is noted, once the client has made more than there are places.
const ONE_IN: u32 = 16;
/// Keys are told together if they agree in so many parts behind the prefix that is looked at.
const DEPTH: usize = 2;
/// How many groups are told of a client. More wouldn't fit into a line.
const GROUPS_MAX: usize = 3;

/// One call of the sample.
#[derive(Debug)]
struct Noted {
    method: &'static str,
    key: Box<[u8]>,
}

/// Calls of one method for keys that begin alike.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ask {
    /// Such as `Put`.
    pub method: &'static str,
    /// How all of the keys begin.
    pub prefix: Vec<u8>,
    /// Whether the method may change keys.
    pub may_write: bool,
}

/// The sample of one client: reads first, writes second.
#[derive(Debug, Default)]
pub struct Asks(Mutex<[VecDeque<Noted>; 2]>);

impl Asks {
    /// Whether a call is to be noted, if its client has made so many of that kind.
    pub fn wants(calls: u64) -> bool {
        calls <= KEPT as u64 || rand::random_ratio(1, ONE_IN)
    }

    /// Notes a call in the place of the oldest of its kind.
    pub fn note(&self, method: &'static str, key: &[u8], may_write: bool) {
        let noted = Noted { method, key: key[..key.len().min(KEY_BYTES_MAX)].into() };
        let mut both = self.0.lock();
        let kept = &mut both[usize::from(may_write)];
        if kept.len() == KEPT {
            kept.pop_front();
        }
        kept.push_back(noted);
    }

    /// Returns what is asked most often of the keys that begin with `prefix`, writes first.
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

/// Returns a key up to the end of the first parts behind `from`. The last part of a key never
/// counts, nor does a slash at the beginning end one.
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
