//! How many threads serve clients. Each costs memory, and a pod on a large node sees all its cores.

/// With fewer, one slow request would stop all others.
pub(crate) const MIN_THREADS: usize = 2;
/// More threads than this cannot speed up writes, which are applied by one.
const DEFAULT_MAX_THREADS: usize = 16;
pub(crate) const MAX_THREADS: usize = 1024;

/// The number of threads for this value of `--rusd-threads`.
pub fn client_threads(flag: usize) -> usize {
    // This observes the CPU affinity, and the CPU limit of a container or a systemd unit.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    choose(flag, std::env::var("GOMAXPROCS").ok().as_deref(), cores)
}

/// Like Go, this ignores a `GOMAXPROCS` that is not a positive number.
fn choose(flag: usize, go_max_procs: Option<&str>, cores: usize) -> usize {
    let by_go = go_max_procs.and_then(|text| text.parse().ok()).filter(|threads| *threads > 0);
    let threads = match flag {
        0 => by_go.unwrap_or(cores).min(cores).min(DEFAULT_MAX_THREADS),
        given => given,
    };
    threads.clamp(MIN_THREADS, MAX_THREADS)
}

#[test]
fn the_flag_comes_first_and_then_the_lowest_limit() {
    for (flag, go_max_procs, cores, expected) in [
        (0, None, 1, 2),
        (0, None, 8, 8),
        (0, None, 64, 16),
        (0, Some("4"), 64, 4),
        (0, Some("64"), 4, 4),
        (0, Some("0"), 8, 8),
        (0, Some("many"), 8, 8),
        (32, Some("4"), 8, 32),
        (1, None, 8, 2),
        (usize::MAX, None, 8, 1024),
    ] {
        assert_eq!(choose(flag, go_max_procs, cores), expected, "{flag} {go_max_procs:?} {cores}");
    }
}
