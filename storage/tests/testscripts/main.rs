//! Golden tests of the state machine: each script `storage/testscripts/MODULE/SCRIPT` has commands
//! and, after `----`, their expected output.
//!
//! Every script runs several times: as written, with no value in memory, and with kills, restarts
//! and snapshot transfers between its blocks. The output must always be the same, because the log
//! is the same. `RUSD_STORY=txn/` runs only some scripts.
//!
//! `RUSD_REWRITE=1 cargo test --workspace --test testscripts` regenerates the output. Read the
//! diff before you commit it.

mod commands;
mod parse;
mod runner;
mod script;
mod show;

use runner::Runner;
use script::Script;
use std::path::{Path, PathBuf};

/// How a script is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunMode {
    /// The commands run as they are written.
    AsWritten,
    /// The commands run as they are written, and no value stays in memory.
    NothingResident,
    /// Every block is followed by a disruption that readers must not notice. The number selects the
    /// first one.
    Disturbed(usize),
}

const RUN_MODES: [RunMode; 4] =
    [RunMode::AsWritten, RunMode::NothingResident, RunMode::Disturbed(0), RunMode::Disturbed(1)];

/// Does one of three things in turn: a kill and log replay; a snapshot transfer to a new member; or
/// a restart from frames.
async fn disturb(runner: &mut Runner, turn: usize) {
    match turn % 3 {
        0 => runner.restart().await,
        1 => runner.transfer_snapshot().await,
        _ => {
            runner.settle().await;
            runner.restart().await;
        }
    }
}

fn script_paths() -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut directories = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("testscripts")];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(&directory).expect("a directory of stories").flatten() {
            let path = entry.path();
            if path.is_dir() { directories.push(path) } else { found.push(path) }
        }
    }
    found.sort();
    found
}

async fn run_script(script: &Script, mode: RunMode) -> Vec<String> {
    let mut runner = Runner::new(if mode == RunMode::NothingResident { 0 } else { 1 << 20 });
    let mut answers = Vec::new();
    for (at, block) in script.blocks.iter().enumerate() {
        answers.push(runner.block(&block.commands).await);
        if let RunMode::Disturbed(first) = mode {
            disturb(&mut runner, at + first).await;
        }
    }
    answers
}

/// Runs one script in every mode, and returns the output that differs from the file.
async fn check(path: PathBuf, rewrite: bool) -> Vec<String> {
    let text = std::fs::read_to_string(&path).expect("a readable story");
    let mut script =
        Script::parse(&text).unwrap_or_else(|reason| panic!("{}: {reason}", path.display()));
    if rewrite {
        let answers = run_script(&script, RunMode::AsWritten).await;
        script.blocks.iter_mut().zip(answers).for_each(|(block, answer)| block.answer = answer);
        std::fs::write(&path, script.text()).expect("a writable story");
    }
    let mut wrong = Vec::new();
    for mode in RUN_MODES.into_iter().filter(|mode| *mode == RunMode::AsWritten || !script.once) {
        let answers = run_script(&script, mode).await;
        for (block, answer) in script.blocks.iter().zip(answers) {
            if block.answer != answer {
                wrong.push(format!(
                    "{} ({mode:?})\n{}----\n{}but now:\n{answer}",
                    path.display(),
                    block.commands.text(),
                    block.answer
                ));
            }
        }
    }
    wrong
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn scripts_match_their_golden_output() {
    let rewrite = std::env::var_os("RUSD_REWRITE").is_some();
    let only = std::env::var("RUSD_STORY").unwrap_or_default();
    let stories = script_paths();
    assert!(stories.len() > 20, "only {} stories were found", stories.len());
    let tasks: Vec<_> = stories
        .into_iter()
        .filter(|path| path.to_string_lossy().contains(&only))
        .map(|path| tokio::spawn(check(path, rewrite)))
        .collect();
    let mut wrong = Vec::new();
    for story in tasks {
        wrong.extend(story.await.expect("the script doesn't panic"));
    }
    assert!(wrong.is_empty(), "{} answers differ\n\n{}", wrong.len(), wrong.join("\n"));
}
