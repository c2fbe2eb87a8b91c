//! Symbolizes samples and encodes them in pprof's format. Only the used fields of `profile.proto`
//! are declared.

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;
use rusd_sys::{SAMPLE_PERIOD, Samples};
use std::collections::HashMap;
use std::hash::Hash;
use std::io::Write;
use std::time::{SystemTime, UNIX_EPOCH};

#[derive(Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    sample: Vec<Sample>,
    #[prost(message, repeated, tag = "3")]
    mapping: Vec<Mapping>,
    #[prost(message, repeated, tag = "4")]
    location: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
    #[prost(int64, tag = "9")]
    time_nanos: i64,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

/// The type and unit of a value, as indexes into the string table.
#[derive(Clone, Copy, Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

#[derive(Message)]
struct Sample {
    /// The call stack, innermost frame first.
    #[prost(uint64, repeated, tag = "1")]
    location_id: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    value: Vec<i64>,
}

/// Describes the binary, and marks the profile as already symbolized.
#[derive(Message)]
struct Mapping {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "3")]
    memory_limit: u64,
    #[prost(int64, tag = "5")]
    filename: i64,
    #[prost(bool, tag = "7")]
    has_functions: bool,
    #[prost(bool, tag = "8")]
    has_filenames: bool,
    #[prost(bool, tag = "9")]
    has_line_numbers: bool,
    #[prost(bool, tag = "10")]
    has_inline_frames: bool,
}

#[derive(Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    mapping_id: u64,
    #[prost(uint64, tag = "3")]
    address: u64,
    /// There is more than one if functions were inlined.
    #[prost(message, repeated, tag = "4")]
    line: Vec<Line>,
}

#[derive(Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
    #[prost(int64, tag = "2")]
    line: i64,
}

/// A function. It has no `system_name`, so that pprof does not demangle the name again.
#[derive(Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
    #[prost(int64, tag = "4")]
    filename: i64,
}

/// Returns the profile, compressed.
pub fn write(samples: &Samples) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    // Writing to memory can't fail.
    let _ = encoder.write_all(&profile(samples).encode_to_vec());
    encoder.finish().unwrap_or_default()
}

/// Assigns consecutive ids to distinct values.
struct Interner<T>(HashMap<T, u64>);

impl<T: Hash + Eq> Interner<T> {
    /// Returns the number, and whether it is new.
    fn of(&mut self, value: T) -> (u64, bool) {
        let next = self.0.len() as u64;
        let number = *self.0.entry(value).or_insert(next);
        (number, number == next)
    }
}

/// A profile under construction.
struct ProfileBuilder {
    profile: Profile,
    texts: Interner<String>,
    functions: Interner<(i64, i64)>,
}

impl ProfileBuilder {
    fn text(&mut self, text: &str) -> i64 {
        let (number, is_new) = self.texts.of(text.to_owned());
        if is_new {
            self.profile.string_table.push(text.to_owned());
        }
        number.cast_signed()
    }

    fn line(&mut self, name: &str, filename: &str, line: u32) -> Line {
        let (name, filename) = (self.text(name), self.text(filename));
        let (number, is_new) = self.functions.of((name, filename));
        if is_new {
            self.profile.function.push(Function { id: number + 1, name, filename });
        }
        Line { function_id: number + 1, line: line.into() }
    }

    fn locate(&mut self, address: u64, line: Vec<Line>) -> u64 {
        let id = self.profile.location.len() as u64 + 1;
        self.profile.location.push(Location { id, mapping_id: 1, address, line });
        id
    }

    /// Returns the functions at an address, the innermost first.
    fn functions_at(&mut self, address: u64) -> Vec<Line> {
        let mut lines = Vec::new();
        // `backtrace` expects a return address and subtracts one.
        backtrace::resolve((address + 1) as *mut _, |symbol| {
            let name = symbol.name().map_or_else(|| "?".into(), |name| format!("{name:#}"));
            let file = symbol.filename().map(|file| file.display().to_string()).unwrap_or_default();
            lines.push(self.line(&name, &file, symbol.lineno().unwrap_or(0)));
        });
        if lines.is_empty() { vec![self.line("?", "", 0)] } else { lines }
    }
}

fn profile(samples: &Samples) -> Profile {
    let mut builder = ProfileBuilder {
        profile: Profile::default(),
        texts: Interner(HashMap::new()),
        functions: Interner(HashMap::new()),
    };
    // The first text must be empty.
    builder.text("");
    let count = ValueType { kind: builder.text("samples"), unit: builder.text("count") };
    let cpu = ValueType { kind: builder.text("cpu"), unit: builder.text("nanoseconds") };
    let program =
        std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default();
    let filename = builder.text(&program);
    builder.profile.mapping = vec![Mapping {
        id: 1,
        memory_limit: u64::MAX,
        filename,
        has_functions: true,
        has_filenames: true,
        has_line_numbers: true,
        has_inline_frames: true,
    }];
    let (mut locations, mut threads): (HashMap<u64, u64>, HashMap<i32, u64>) =
        (HashMap::new(), HashMap::new());
    let period = i64::try_from(SAMPLE_PERIOD.as_nanos()).unwrap_or(i64::MAX);
    for ((thread, stack), count) in &samples.counts {
        let mut location_id = Vec::with_capacity(stack.len() + 1);
        for address in stack {
            location_id.push(*locations.entry(*address).or_insert_with(|| {
                let lines = builder.functions_at(*address);
                builder.locate(*address, lines)
            }));
        }
        location_id.push(*threads.entry(*thread).or_insert_with(|| {
            let line = builder.line(&name_of(*thread), "", 0);
            builder.locate(0, vec![line])
        }));
        builder
            .profile
            .sample
            .push(Sample { location_id, value: vec![*count, count.saturating_mul(period)] });
    }
    backtrace::clear_symbol_cache();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let nanos = |time: std::time::Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    Profile {
        sample_type: vec![count, cpu],
        time_nanos: nanos(now.saturating_sub(samples.elapsed)),
        duration_nanos: nanos(samples.elapsed),
        period_type: Some(cpu),
        period,
        ..builder.profile
    }
}

fn name_of(thread: i32) -> String {
    let name = rusd_sys::system().thread_name(thread);
    name.map_or_else(|| "exited thread".into(), |name| format!("thread {name}"))
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::super::sampler;
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    static IS_SEEN: AtomicBool = AtomicBool::new(false);

    /// Uses the CPU without calling anything most of the time.
    #[inline(never)]
    fn work_hard() {
        while !IS_SEEN.load(Ordering::Relaxed) {
            let mut count = 0_u64;
            while count < 10_000_000 {
                count += 1;
            }
        }
    }

    #[inline(never)]
    fn outer_caller() {
        work_hard();
        // Prevents a tail call.
        std::hint::black_box(());
    }

    #[tokio::test]
    async fn a_profile_has_call_stacks_and_excludes_a_second_one() {
        let worker = std::thread::Builder::new()
            .name("hard worker".into())
            .spawn(outer_caller)
            .expect("a thread");
        let samples = loop {
            let (samples, other) = tokio::join!(
                sampler::sample(Duration::from_millis(200)),
                sampler::sample(Duration::from_secs(1))
            );
            assert_eq!(
                other.err().map(|error| error.to_string()).as_deref(),
                Some("cpu profiling already in use")
            );
            let samples = samples.expect("a profile");
            // On a busy machine the worker has to wait, too.
            if samples
                .counts
                .iter()
                .filter(|((thread, _), _)| name_of(*thread) == "thread hard worker")
                .map(|(_, count)| count)
                .sum::<i64>()
                >= 3
            {
                break samples;
            }
        };
        let profile = profile(&samples);
        IS_SEEN.store(true, Ordering::Relaxed);
        worker.join().expect("it ends");
        let names = |sample: &Sample| {
            let lines =
                sample.location_id.iter().flat_map(|id| &profile.location[*id as usize - 1].line);
            let functions = lines.map(|line| &profile.function[line.function_id as usize - 1]);
            functions
                .map(|function| {
                    profile.string_table[function.name as usize]
                        .rsplit("::")
                        .next()
                        .expect("a name")
                })
                .collect::<Vec<_>>()
        };
        let stacks: Vec<Vec<&str>> = profile.sample.iter().map(names).collect();
        let is_worker = |stack: &Vec<&str>| {
            stack.windows(2).any(|pair| pair == ["work_hard", "outer_caller"])
                && stack.ends_with(&["thread hard worker"])
        };
        assert!(stacks.iter().any(is_worker), "{stacks:?}");
        assert!(
            profile.sample.iter().all(|sample| sample.value[1] == 10_000_000 * sample.value[0])
        );
    }
}
