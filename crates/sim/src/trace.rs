//! The record of a run, and where two records first differ.

use crate::protocol::{Host, Nanos, SECOND};
use std::fmt;

/// How much of each segment is kept, which is enough to recognize its message.
const KEPT_BYTES_MAX: usize = 400;

/// The record of a run. Two runs with the same setup have equal traces.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Trace {
    /// All lines that the processes have printed, each with its time and host.
    pub timeline: String,
    /// A checksum of the time of every turn and of every byte that was sent.
    pub checksum: u32,
    /// The number of turns.
    pub turns: u64,
    /// The simulated time that the run took.
    pub duration: Nanos,
    /// Whether the scenario has exited with code 0.
    pub has_passed: bool,
    /// Only if the setup asks for them, because they take much memory.
    steps: Vec<Step>,
}

/// One output of a process.
#[derive(Debug, PartialEq, Eq)]
struct Step {
    at: Nanos,
    host: Host,
    /// Of the trace up to here.
    checksum: u32,
    sent: Box<[u8]>,
}

impl Trace {
    /// Adds an output, with the bytes that it has sent.
    pub(crate) fn record(&mut self, at: Nanos, host: Host, sent: &[u8], keeps_step: bool) {
        for bytes in [&(at ^ (u64::from(host) << 56)).to_le_bytes(), sent] {
            self.checksum = crc32c::crc32c_append(self.checksum, bytes);
        }
        if keeps_step {
            let sent = sent[..sent.len().min(KEPT_BYTES_MAX)].into();
            self.steps.push(Step { at, host, checksum: self.checksum, sent });
        }
    }

    /// Shows the first output and the first line in which two traces differ, each in both versions.
    pub fn first_difference(&self, other: &Self) -> String {
        first_pair(&self.steps, &other.steps)
            + &first_pair(self.timeline.lines(), other.timeline.lines())
    }
}

fn first_pair<I: IntoIterator<Item: PartialEq + fmt::Display>>(ours: I, theirs: I) -> String {
    let pair = std::iter::zip(ours, theirs).find(|(ours, theirs)| ours != theirs);
    pair.map(|(ours, theirs)| format!("\n  - {ours}\n  + {theirs}")).unwrap_or_default()
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, host, sent, .. } = self;
        write!(
            f,
            "{:>4}.{:09} host {host} sent \"{}\"",
            at / SECOND,
            at % SECOND,
            sent.escape_ascii()
        )
    }
}

#[test]
fn the_first_difference_is_found_despite_equal_timelines() {
    let [first, second] = [b"a", b"b"].map(|bytes| {
        let mut trace = Trace::default();
        trace.record(1, 1, b"same", true);
        trace.record(2, 3, bytes, true);
        trace.record(3, 1, bytes, true);
        trace
    });
    assert_eq!(
        first.first_difference(&second),
        "\n  -    0.000000002 host 3 sent \"a\"\n  +    0.000000002 host 3 sent \"b\""
    );
}
