//! Runs the crate `etcd-client` against real processes. The program in `tests/rust-client` knows
//! the server only by its endpoints.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

/// Enough time for a first build on a busy machine.
pub const BUILD_TIMEOUT: Duration = Duration::from_secs(900);

/// Number of steps in the program.
const STEPS: usize = 15;

static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| build_example("rust-client", &[]));

/// Builds a program. Its dependencies call protoc, so a replacement for protoc is built first.
pub fn build_example(name: &str, variables: &[(&str, PathBuf)]) -> PathBuf {
    let target = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("rust-client");
    let protoc = target.join("debug/examples/protoc");
    // They are examples, because `cargo install --git` looks for binaries in the whole repository.
    for (package, program) in [("protoc", "protoc"), ("rust-client", name)] {
        let mut build = Command::new(env!("CARGO"));
        build
            .args(["build", "--locked", "-p", package, "--example", program, "--target-dir"])
            .arg(&target)
            .envs(variables.iter().cloned())
            .env("PROTOC", &protoc);
        build.current_dir(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/rust-client"));
        let ended = run(build, BUILD_TIMEOUT);
        assert_eq!(
            ended.code,
            Some(0),
            "{program} doesn't build:\n{}{}",
            ended.stdout,
            ended.stderr
        );
    }
    target.join("debug/examples").join(name)
}

fn drive(cluster: &Cluster) {
    let mut program = Command::new(&*PROGRAM);
    program.args(cluster.endpoints());
    let ended = run(program, BUILD_TIMEOUT);
    assert_eq!(ended.code, Some(0), "{}{}", ended.stdout, ended.stderr);
    assert_eq!(
        ended.stdout.lines().filter(|line| line.starts_with("ok ")).count(),
        STEPS,
        "{}",
        ended.stdout
    );
}

#[tokio::test]
async fn etcd_and_its_stand_in_meet_the_expectations() {
    Cluster::for_clients(drive).await;
}
