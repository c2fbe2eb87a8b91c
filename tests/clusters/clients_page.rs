//! Extracts the programs of `docs/clients.md`, and runs each against a member.

use crate::rust_client::{BUILD_TIMEOUT, build_example};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::root;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Writes the page's only code block in this language to a file.
fn extract(language: &str, file: &str) -> PathBuf {
    let page = fs::read_to_string(root().join("docs/clients.md")).expect("the page exists");
    let blocks: Vec<&str> = page.split(&format!("```{language}\n")).skip(1).collect();
    assert_eq!(blocks.len(), 1, "blocks of {language}");
    let (code, _) = blocks[0].split_once("```").expect("the block ends");
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(file);
    fs::write(&path, code).expect("the directory is writable");
    path
}

async fn assert_writes_and_reads(mut program: Command, key: &str) {
    let cluster = Cluster::running(1, &[]).await;
    program.args(cluster.endpoints()).env("no_proxy", "*");
    let ended = run(program, BUILD_TIMEOUT);
    assert_eq!((ended.code, ended.stdout.as_str()), (Some(0), "hello\n"), "{}", ended.stderr);
    assert_eq!(cluster.client(0).get(key).await.expect("a read"), Some(b"hello".to_vec()));
}

#[tokio::test]
async fn the_go_program_writes_and_reads() {
    let source = extract("go", "clients_page.go");
    let program = source.with_extension("bin");
    let mut build = Command::new("go");
    build
        .env("CGO_ENABLED", "0")
        .args(["build", "-trimpath", "-o"])
        .args([&program, &source])
        .current_dir(root().join("tests/go"));
    let built = run(build, BUILD_TIMEOUT);
    assert_eq!(built.code, Some(0), "{}", built.stderr);
    assert_writes_and_reads(Command::new(program), "/greetings/go").await;
}

#[tokio::test]
async fn the_python_program_writes_and_reads() {
    let mut program = Command::new("python3");
    program.arg(extract("python", "clients_page.py"));
    assert_writes_and_reads(program, "/greetings/python").await;
}

#[tokio::test]
async fn the_rust_program_writes_and_reads() {
    let source = extract("rust", "clients_page.rs");
    let program = build_example("clients-page", &[("EXTRACTED_SOURCE", source)]);
    assert_writes_and_reads(Command::new(program), "/greetings/rust").await;
}
