//! Differential test against upstream etcdctl. Both binaries run the command lines of `lines.sh`,
//! each against its own server with the same history. Output and exit status must match.
//!
//! Nondeterministic parts are normalized first: lease IDs, times, ports. Help is compared without
//! its descriptions, and log lines without timestamps, source locations and addresses. The servers
//! are rusd: `RUSD_BIN`, or the one that cargo built last.
//!
//! `utl.rs` does the same for etcdutl, with `utl.sh`.

mod normalize;
mod side;
mod utl;

use normalize::Normalized;
use rusd_testkit::{find_tool, rusd, skipped};
use side::Side;
use std::fmt::Write as _;

/// Set `ONLY` to a substring to report only matching lines. All lines still run.
const ONLY: &str = "ONLY";

#[test]
fn output_matches_upstream_etcdctl() {
    let Some(etcdctl) = find_tool("etcdctl") else {
        return skipped("etcdctl beside the real one", "tools/bin/etcdctl is missing");
    };
    let server = rusd();
    let real = Side::new(&etcdctl, &server);
    let ours = Side::new(&server, &server);
    let only = std::env::var(ONLY).unwrap_or_default();
    let lines = include_str!("../lines.sh")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (mut count, mut different, mut report) = (0, 0, String::new());
    for line in lines {
        let (expected, found) = std::thread::scope(|scope| {
            let expected = scope.spawn(|| real.run(line));
            let found = ours.run(line);
            (expected.join().expect("it runs"), found)
        });
        let (found, expected) =
            (Normalized::new(line, &ours, &found), Normalized::new(line, &real, &expected));
        count += 1;
        if found != expected && line.contains(&only) {
            different += 1;
            let _ = writeln!(report, "\n==== {line}\n---- etcdctl\n{expected}\n---- ours\n{found}");
        }
    }
    assert!(count > 300, "only {count} lines");
    assert!(different == 0, "{different} of {count} lines differ:\n{report}");
}
