//! Reports skipped tests, so that a skip isn't mistaken for a pass.

use std::io::Write;

/// Reports a skipped test, and appends it to the file that `scripts/check.sh` prints.
pub fn skipped(what: &str, why: &str) {
    eprintln!("\n#### SKIPPED: {what}: {why} ####\n");
    let Some(path) = std::env::var_os("RUSD_SKIPPED") else { return };
    let line = format!("{what}: {}\n", why.replace('\n', " "));
    // One write per line, since other test binaries may append concurrently.
    let written = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(&path)
        .and_then(|mut file| file.write_all(line.as_bytes()));
    written.unwrap_or_else(|error| panic!("{path:?}: {error}"));
}
