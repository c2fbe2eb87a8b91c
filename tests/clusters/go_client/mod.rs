//! Runs etcd's official Go client against real processes. The tests in `tests/go` know the server
//! only by its endpoints.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

/// Enough time for a first build without any cache on a busy machine.
const BUILD_TIMEOUT: Duration = Duration::from_secs(900);

/// The compiled tests. Go's own cache makes further builds quick.
static TESTS: LazyLock<PathBuf> = LazyLock::new(|| {
    let binary = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("go-client.test");
    let mut build = Command::new("go");
    // With the settings of `tools/build.sh`, whose compiled packages are in the cache.
    build.env("CGO_ENABLED", "0");
    build.args(["test", "-trimpath", "-c", "-o"]).arg(&binary).arg(".").current_dir(sources());
    let ended = run(build, BUILD_TIMEOUT);
    assert_eq!(ended.code, Some(0), "the Go tests don't build:\n{}{}", ended.stdout, ended.stderr);
    binary
});

fn sources() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/go")
}

fn drive(cluster: &Cluster) {
    let mut tests = Command::new(&*TESTS);
    tests
        .args(["-test.v", "-test.timeout=600s", "-test.parallel=16"])
        .env("RUSD_ENDPOINTS", cluster.endpoints().join(","));
    let ended = run(tests, BUILD_TIMEOUT);
    let failed = ended
        .stdout
        .lines()
        .filter(|line| !line.starts_with("===") && !line.starts_with("--- PASS"));
    assert_eq!(ended.code, Some(0), "{}\n{}", failed.collect::<Vec<_>>().join("\n"), ended.stderr);
    let passed = ended.stdout.lines().filter(|line| line.starts_with("--- PASS")).count();
    assert!(passed >= 35, "only {passed} tests ran:\n{}", ended.stdout);
}

#[tokio::test]
async fn etcd_and_its_stand_in_meet_the_expectations() {
    Cluster::for_clients(drive).await;
}
