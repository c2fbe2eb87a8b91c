//! The question before a change that the operator may not have meant.

use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::print::{stderr, stderr_line};
use std::io::{BufRead, IsTerminal, Read, Write};

/// Longer input is no answer.
const MAX_INPUT_BYTES: u64 = 100;

/// Prompts for confirmation. `remedy` tells a script, which gives no answer, how to go on.
pub fn confirm(remedy: &str) -> Outcome {
    stderr("Proceed? (yes/no) ");
    let _ = std::io::stderr().flush();
    let mut input = String::new();
    let read = std::io::stdin().lock().take(MAX_INPUT_BYTES).read_line(&mut input);
    if !std::io::stdin().is_terminal() {
        stderr_line("");
    }
    match input.trim().to_lowercase().as_str() {
        "y" | "yes" if read.is_ok() => Ok(()),
        "" => fail(FAILED, format!("not confirmed, so nothing was changed; {remedy}")),
        _ => fail(FAILED, "nothing was changed"),
    }
}
