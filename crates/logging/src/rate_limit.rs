//! Log rate limiting with token buckets: keeps a repeating line from drowning out others and
//! filling disks. Every line passes through here, so call sites need no limits of their own.
//!
//! | | burst | sustained |
//! |---|---|---|
//! | lines of one kind | 10 | one a minute |
//! | all lines of one call site | 100 | one a second |
//!
//! Lines are of one kind if they come from the same call site and differ only in quantities and
//! ports.
//!
//! Clients control some strings, so only the second limit is a hard bound. It is generous to lines
//! that all differ, such as those of slow requests. Suppressed lines are counted, and the last one
//! is written as a summary within a minute: with its original time, and `repeated=N` if they were
//! of one kind, or `left-out=N` if not. A line with neither field counts as one, so the totals are
//! exact.

use super::line::Line;
use chrono::{DateTime, Local};
use serde_json::Value;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

/// Number of kinds tracked per call site. Further kinds have only the call site's limit.
const MAX_KINDS_PER_SITE: usize = 32;
/// Each string of a suppressed line is truncated to this length.
const MAX_RETAINED_BYTES: usize = 1 << 10;
/// Maximum delay of a summary.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(60);
/// Integers from here on are taken for ids: no quantity gets this large.
const MIN_ID: u64 = 1 << 53;
/// Unit suffixes of quantities.
const UNITS: &[&str] = &[
    "", "ns", "µs", "us", "ms", "s", "m", "h", "B", "kB", "KB", "MB", "GB", "KiB", "MiB", "GiB",
    "%",
];

/// A burst size, and the refill interval per line.
struct RateLimit {
    burst: u32,
    interval: Duration,
}

const KIND_LIMIT: RateLimit = RateLimit { burst: 10, interval: SUMMARY_INTERVAL };
const SITE_LIMIT: RateLimit = RateLimit { burst: 100, interval: Duration::from_secs(1) };

/// A token bucket, stored as the time at which it is full again.
#[derive(Clone, Copy)]
struct TokenBucket(Instant);

impl TokenBucket {
    /// How long until one more line may be written.
    fn wait(self, limit: &RateLimit, now: Instant) -> Duration {
        self.0.saturating_duration_since(now + limit.interval * (limit.burst - 1))
    }

    /// Takes a token. The wait never exceeds one interval, even if the bucket was overdrawn.
    fn spend(&mut self, limit: &RateLimit, now: Instant) {
        self.0 = (self.0.max(now) + limit.interval).min(now + limit.interval * limit.burst);
    }
}

/// The last suppressed line, and the number suppressed.
struct Suppressed {
    line: Line,
    count: u64,
}

impl Suppressed {
    fn add(suppressed: &mut Option<Self>, line: Line) {
        let count = suppressed.as_ref().map_or(0, |suppressed| suppressed.count);
        *suppressed = Some(Self { line: truncated(line), count: count + 1 });
    }

    /// Returns the summary line.
    fn into_line(self, count: &str) -> Line {
        let Self { mut line, count: lines } = self;
        if lines > 1 {
            line.fields.insert(count.into(), lines.into());
        }
        line
    }
}

struct Kind {
    digest: u64,
    bucket: TokenBucket,
    suppressed: Option<Suppressed>,
}

/// The state of one source location.
struct CallSite {
    bucket: TokenBucket,
    kinds: Vec<Kind>,
    /// Lines over the call site's limit, and when their summary is due.
    suppressed: Option<Suppressed>,
    due: Instant,
}

const REPEATED: &str = "repeated";
const LEFT_OUT: &str = "left-out";

/// The rate limiter's state. Memory is bounded by the number of call sites, each of which is small.
#[derive(Default)]
pub struct LogRateLimiter {
    sites: HashMap<String, CallSite>,
    /// Whether a thread is waiting to write the due summaries.
    pub has_flusher: bool,
}

impl LogRateLimiter {
    /// Returns the line if it may be written now. Otherwise it is suppressed and counted.
    pub fn admit(&mut self, digest: u64, line: Line, now: Instant) -> Option<Line> {
        if !self.sites.contains_key(&line.caller) {
            self.sites.insert(
                line.caller.clone(),
                CallSite {
                    bucket: TokenBucket(now),
                    kinds: Vec::new(),
                    suppressed: None,
                    due: now,
                },
            );
        }
        let site = self.sites.get_mut(&line.caller)?;
        let kind = site.kinds.iter_mut().find(|kind| kind.digest == digest);
        if let Some(kind) = kind {
            if !kind.bucket.wait(&KIND_LIMIT, now).is_zero() {
                Suppressed::add(&mut kind.suppressed, line);
                return None;
            }
            if site.bucket.wait(&SITE_LIMIT, now).is_zero() {
                kind.bucket.spend(&KIND_LIMIT, now);
                site.bucket.spend(&SITE_LIMIT, now);
                // Suppressed lines of this kind may be due right now.
                let earlier = kind.suppressed.take().map_or(0, |suppressed| suppressed.count);
                return Some(Suppressed { line, count: earlier + 1 }.into_line(REPEATED));
            }
        } else if site.bucket.wait(&SITE_LIMIT, now).is_zero() {
            site.bucket.spend(&SITE_LIMIT, now);
            site.remember(digest, now);
            return Some(line);
        }
        if site.suppressed.is_none() {
            site.due = now + SUMMARY_INTERVAL;
        }
        Suppressed::add(&mut site.suppressed, line);
        None
    }

    /// Returns the summaries that are due, and the time until the next one. Summaries of earlier
    /// lines are included, so that the last line is the latest event.
    pub fn due(&mut self, now: Instant) -> (Vec<Line>, Option<Duration>) {
        let newest = self.waits(now).filter(|(wait, _)| wait.is_zero()).map(|(_, time)| time).max();
        let lines = newest.map(|newest| self.take(now, |time| time <= newest)).unwrap_or_default();
        (lines, self.waits(now).map(|(wait, _)| wait).min())
    }

    /// Returns the summaries of all suppressed lines.
    pub fn all(&mut self) -> Vec<Line> {
        self.take(Instant::now(), |_| true)
    }

    /// Returns each pending summary's remaining delay and original time.
    fn waits(&self, now: Instant) -> impl Iterator<Item = (Duration, DateTime<Local>)> {
        self.sites.values().flat_map(move |site| {
            let kinds = site.kinds.iter().filter_map(move |kind| {
                Some((kind.bucket.wait(&KIND_LIMIT, now), kind.suppressed.as_ref()?.line.time))
            });
            kinds.chain(
                site.suppressed.as_ref().map(|suppressed| {
                    (site.due.saturating_duration_since(now), suppressed.line.time)
                }),
            )
        })
    }

    fn take(&mut self, now: Instant, is_wanted: impl Fn(DateTime<Local>) -> bool) -> Vec<Line> {
        let mut lines = Vec::new();
        for site in self.sites.values_mut() {
            for kind in &mut site.kinds {
                if let Some(suppressed) =
                    kind.suppressed.take_if(|suppressed| is_wanted(suppressed.line.time))
                {
                    kind.bucket.spend(&KIND_LIMIT, now);
                    lines.push(suppressed.into_line(REPEATED));
                }
            }
            lines.extend(
                site.suppressed
                    .take_if(|suppressed| is_wanted(suppressed.line.time))
                    .map(|suppressed| suppressed.into_line(LEFT_OUT)),
            );
        }
        lines.sort_by_key(|line| line.time);
        lines
    }
}

impl CallSite {
    /// Tracks a new kind. If there are too many, evicts the one that has been quiet longest.
    fn remember(&mut self, digest: u64, now: Instant) {
        self.kinds.retain(|kind| kind.suppressed.is_some() || kind.bucket.0 > now);
        if self.kinds.len() == MAX_KINDS_PER_SITE {
            let quiet = self.kinds.iter().enumerate().filter(|(_, kind)| kind.suppressed.is_none());
            let Some((oldest, _)) = quiet.min_by_key(|(_, kind)| kind.bucket.0) else { return };
            self.kinds.swap_remove(oldest);
        }
        let mut bucket = TokenBucket(now);
        bucket.spend(&KIND_LIMIT, now);
        self.kinds.push(Kind { digest, bucket, suppressed: None });
    }
}

/// Returns a hash that is equal for lines of one call site that differ only in quantities and
/// ports.
pub fn digest(line: &Line) -> u64 {
    let mut hasher = DefaultHasher::new();
    line.caller.hash(&mut hasher);
    digest_text(&line.message, &mut hasher);
    for (name, value) in &line.fields {
        name.hash(&mut hasher);
        match value {
            Value::String(text) => digest_text(text, &mut hasher),
            Value::Number(number) => {
                number.as_u64().filter(|number| *number >= MIN_ID).hash(&mut hasher)
            }
            other => other.to_string().hash(&mut hasher),
        }
    }
    hasher.finish()
}

fn digest_text(text: &str, hasher: &mut DefaultHasher) {
    let is_separator =
        |character: char| character.is_whitespace() || "\"'`,;()=>".contains(character);
    for word in text.split(is_separator).map(|word| word.trim_end_matches([':', '.', '-'])) {
        let may_vary =
            word.starts_with(|character: char| character.is_ascii_digit() || character == '[');
        match may_vary.then(|| word.parse::<SocketAddr>().ok()).flatten() {
            Some(address) => address.ip().hash(hasher),
            None if may_vary && is_quantity(word) => "1".hash(hasher),
            None => word.hash(hasher),
        }
    }
}

/// Whether a token that begins with a digit is a number with a unit, several of them (`1m2.5s`), or
/// a time of day.
fn is_quantity(word: &str) -> bool {
    let is_id =
        word.parse::<u64>().is_ok_and(|number| number >= MIN_ID) || word.parse::<IpAddr>().is_ok();
    let is_part = |character: char| character.is_ascii_digit() || character == '.';
    let is_time = word.matches(':').count() == 2
        && word.chars().all(|character| character.is_ascii_digit() || ":.-+TZ".contains(character));
    !is_id
        && (is_time
            || word.matches('.').count() < 2
                && word.split(is_part).all(|unit| UNITS.contains(&unit)))
}

/// Truncates long strings, because many lines may be suppressed at once.
fn truncated(mut line: Line) -> Line {
    let texts = line
        .fields
        .values_mut()
        .filter_map(|value| if let Value::String(text) = value { Some(text) } else { None });
    for text in texts.chain([&mut line.message]).filter(|text| text.len() > MAX_RETAINED_BYTES) {
        text.truncate(text.floor_char_boundary(MAX_RETAINED_BYTES));
        text.push_str("...");
        text.shrink_to_fit();
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(message: &str, fields: &[(&str, Value)]) -> Line {
        let fields =
            fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        Line { fields, ..Line::new("warn", "src/x.rs:1", message) }
    }

    /// How many events a line stands for.
    fn events(line: &Line) -> u64 {
        [REPEATED, LEFT_OUT].iter().find_map(|count| line.fields.get(*count)?.as_u64()).unwrap_or(1)
    }

    /// Logs `count` messages, polling for summaries as the writer does. Returns the lines written
    /// meanwhile, and those of the following minute.
    fn flood(
        count: u32,
        interval: Duration,
        message: impl Fn(u32) -> String,
    ) -> (Vec<Line>, Vec<Line>) {
        let (mut repeats, begin, mut written) =
            (LogRateLimiter::default(), Instant::now(), Vec::new());
        for number in 0..count {
            let now = begin + interval * number;
            written.extend(repeats.due(now).0);
            let line = line(&message(number), &[("took", "1ms".into())]);
            written.extend(repeats.admit(digest(&line), line, now));
        }
        let (rest, next) = repeats.due(begin + interval * count + SUMMARY_INTERVAL);
        assert!(
            next.is_none() && repeats.all().is_empty(),
            "nothing waits for longer than a minute"
        );
        assert_eq!(
            written.iter().chain(&rest).map(events).sum::<u64>(),
            u64::from(count),
            "each is counted, and once"
        );
        (written, rest)
    }

    #[test]
    fn repeats_are_logged_ten_times_and_then_once_a_minute() {
        let (written, rest) =
            flood(12 * 600, Duration::from_secs(1) / 12, |number| format!("it took {number}ms"));
        assert_eq!((written.len(), rest.len()), (10 + 9, 1), "in ten minutes");
        assert!(written[..10].iter().all(|line| events(line) == 1) && events(&written[10]) > 600);
        // A line that comes at most once a minute is never suppressed.
        let (written, rest) = flood(50, SUMMARY_INTERVAL, |_| "again".into());
        assert_eq!((written.len(), rest.len()), (50, 0));
    }

    #[test]
    fn different_lines_have_separate_limits() {
        let (written, rest) = flood(60, Duration::from_millis(1), |number| {
            format!("slow: \"/registry/pods/p{number}\"")
        });
        assert_eq!((written.len(), rest.len()), (60, 0), "every slow key is logged");
        // A client sends a new string for each of 100,000 lines in 100 s.
        let (written, rest) =
            flood(100_000, Duration::from_millis(1), |number| format!("server name x{number}"));
        assert!((150..250).contains(&written.len()), "{} lines", written.len());
        assert_eq!(rest.len(), 1);
    }

    #[test]
    fn the_last_line_is_the_latest_event() {
        let (mut repeats, begin) = (LogRateLimiter::default(), Instant::now());
        let mut written = Vec::new();
        for number in 0..41 {
            let text = if number % 2 == 0 { "the leader is lost" } else { "there is a leader" };
            let line = line(text, &[]);
            written.extend(repeats.admit(digest(&line), line, begin + Duration::from_secs(number)));
        }
        assert_eq!(written.len(), 20);
        let (rest, _) = repeats.due(begin + SUMMARY_INTERVAL);
        assert_eq!(
            rest.iter().map(|line| line.message.as_str()).collect::<Vec<_>>(),
            ["there is a leader", "the leader is lost"]
        );
    }

    #[test]
    fn kinds_per_call_site_are_bounded() {
        let (mut repeats, mut now) = (LogRateLimiter::default(), Instant::now());
        for number in 0..10_000 {
            now += Duration::from_secs(1);
            let line = line(&format!("x{number}x"), &[]);
            repeats.admit(digest(&line), line, now);
            assert!(repeats.sites["src/x.rs:1"].kinds.len() <= MAX_KINDS_PER_SITE);
        }
        let long = truncated(line(
            &"ä".repeat(MAX_RETAINED_BYTES),
            &[("key", "k".repeat(1 << 20).into())],
        ));
        assert!(
            long.message.len() + long.fields["key"].as_str().expect("a text").len()
                < 3 * MAX_RETAINED_BYTES
        );
    }

    #[test]
    fn quantities_and_ports_make_no_difference() {
        let of = |text: &str| digest(&line(text, &[]));
        for (one, other) in [
            ("it took 1.234567ms", "it took 1m2.5s"),
            ("from 10.0.0.7:40000: EOF", "from 10.0.0.7:50001: EOF"),
            ("read 127.0.0.1:2380->127.0.0.1:1", "read 127.0.0.1:2380->127.0.0.1:2"),
            ("from [fe80::1]:40000", "from [fe80::1]:50001"),
            ("index 17, term 3", "index 18, term 4"),
            ("at 2026-12-22T10:00:00Z", "at 2026-12-23T11:00:00Z"),
        ] {
            assert_eq!(of(one), of(other), "{one}");
        }
        for (one, other) in [
            ("from 10.0.0.7:40000", "from 10.0.0.8:40000"),
            ("to http://127.0.0.1:2380", "to http://127.0.0.1:2381"),
            ("key \"/a/1\"", "key \"/a/2\""),
            ("peer 7de0123412341234", "peer 7de0123412341235"),
            ("member 8973216532165321653", "member 8973216532165321654"),
        ] {
            assert_ne!(of(one), of(other), "{one}");
        }
        let field = |value: Value| digest(&line("", &[("x", value)]));
        assert_eq!(field(1.into()), field(2.into()));
        assert_ne!(field((1_u64 << 60).into()), field((1_u64 << 61).into()));
    }
}
