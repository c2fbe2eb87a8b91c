//! Fixture: the member under test, an intact copy of its data dir, and assertions on how it rejects
//! a corrupt one.

use rusd_testkit::TEST_TIMEOUT;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{RunOutput, run, tail};
use rusd_testkit::values::incompressible;
use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Number of keys in the store, which is enough for frames all over the file.
const KEYS: usize = 120;
const VALUE_BYTES: usize = 2000;

/// A cluster with a single member that has data.
pub struct Store {
    pub cluster: Cluster,
    master: PathBuf,
}

impl Store {
    /// Fills a member, stops it, and copies its data dir.
    pub async fn filled() -> Self {
        Self::in_format(3).await
    }

    /// Like [`Self::filled`]. In format 3 each full frame has its own segment.
    pub async fn in_format(format: u32) -> Self {
        let mut cluster = Cluster::prepare(1, &[&format!("--rusd-storage-format={format}")]);
        cluster.members[0].environment.push(("RUSD_TEST_SEGMENT_BYTES".into(), "32768".into()));
        cluster.start_all();
        cluster.wait_all().await;
        cluster.members[0].flags.retain(|flag| !flag.starts_with("--rusd-storage-format"));
        let client = Client::long_timeout(&cluster.members[0].client_url());
        for number in 0..KEYS {
            client.put(key(number), value(number)).await.expect("a put");
        }
        assert!(cluster.terminate(0).await.success());
        let master = cluster.root().join("master");
        copy(&cluster.members[0].data_dir, &master);
        Self { cluster, master }
    }

    /// The data dir in use.
    pub fn data_dir(&self) -> &Path {
        &self.cluster.members[0].data_dir
    }

    /// The path of a file below `DATA_DIR/member`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.data_dir().join("member").join(name)
    }

    /// Replaces the data dir by the intact copy.
    pub fn restore(&self) {
        if self.data_dir().exists() {
            std::fs::remove_dir_all(self.data_dir()).expect("it can be removed");
        }
        copy(&self.master, self.data_dir());
    }

    /// Starts the member, and waits until it exits.
    pub fn run_to_exit(&self) -> RunOutput {
        run(self.cluster.command(0), TEST_TIMEOUT)
    }

    /// With this damage the member must refuse to start with an error that contains all
    /// `fragments`, and must change nothing.
    pub fn refused_untouched(&self, case: &str, fragments: &[&str], damage: impl FnOnce(&Self)) {
        self.restore();
        damage(self);
        let before = tree(self.data_dir());
        refusal(case, &self.run_to_exit(), fragments);
        assert_eq!(differences(&before, &tree(self.data_dir())), Vec::<String>::new(), "{case}");
    }

    /// Starts the member, and checks that it has all its data.
    pub async fn assert_intact(&mut self, case: &str) {
        self.cluster.start(0);
        self.cluster.wait_ready(0).await;
        let client = Client::long_timeout(&self.cluster.members[0].client_url());
        for number in 0..KEYS {
            let found = client.get(key(number)).await.expect("a read");
            assert_eq!(found, Some(value(number)), "{case}: key {number}");
        }
        assert!(self.cluster.terminate(0).await.success(), "{case}");
    }
}

fn key(number: usize) -> String {
    format!("key-{number:03}")
}

fn value(number: usize) -> Vec<u8> {
    incompressible(number, VALUE_BYTES).into_bytes()
}

/// Asserts exit code 1, no panic, and one error line that contains all `fragments`, ignoring case.
/// Returns the error.
pub fn refusal(case: &str, ended: &RunOutput, fragments: &[&str]) -> String {
    let output = format!("{}{}", ended.stdout, ended.stderr);
    assert_eq!(ended.code, Some(1), "{case}:\n{}", tail(&output));
    for word in ["panicked at", "RUST_BACKTRACE", "stack backtrace"] {
        assert!(!output.contains(word), "{case}: {word}\n{}", tail(&output));
    }
    let lines = output.lines().map(|line| {
        serde_json::from_str::<serde_json::Value>(line)
            .unwrap_or_else(|_| panic!("{case}: bare {line}"))
    });
    let errors: Vec<_> =
        lines.filter(|line| matches!(line["level"].as_str(), Some("error" | "fatal"))).collect();
    assert_eq!(errors.len(), 1, "{case}: expected exactly one error line: {errors:#?}");
    let message = errors[0]["error"].as_str().unwrap_or_default().to_owned();
    // Which file hits the fault first is random. Also, storage formats OS errors as Rust does, and
    // the code above it as Go does.
    let lower = message.to_lowercase();
    for word in fragments {
        assert!(lower.contains(&word.to_lowercase()), "{case}: no {word:?} in {message:?}");
    }
    println!("{case}: {message}");
    message
}

/// Copies a directory with its permissions.
pub fn copy(from: &Path, to: &Path) {
    let output =
        std::process::Command::new("cp").arg("-a").args([from, to]).output().expect("cp starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Changes the bytes of a file.
pub fn alter(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes =
        std::fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    change(&mut bytes);
    std::fs::write(path, bytes).expect("it writes");
}

/// Kind, permissions, modification time and content of everything below `root`, and
/// of `root` itself.
pub fn tree(root: &Path) -> BTreeMap<PathBuf, (bool, u32, i64, Vec<u8>)> {
    let mut found = BTreeMap::new();
    let mut open = vec![root.to_path_buf()];
    while let Some(path) = open.pop() {
        let metadata = std::fs::symlink_metadata(&path).expect("it is there");
        let bytes =
            if metadata.is_file() { std::fs::read(&path).expect("it reads") } else { Vec::new() };
        if metadata.is_dir() {
            open.extend(
                std::fs::read_dir(&path).expect("it lists").flatten().map(|entry| entry.path()),
            );
        }
        // The time of a directory also changes when the server tests whether it can write there, so
        // only those of files are compared.
        let changed = if metadata.is_file() {
            metadata.mtime() * 1_000_000_000 + metadata.mtime_nsec()
        } else {
            0
        };
        found.insert(path, (metadata.is_dir(), metadata.permissions().mode(), changed, bytes));
    }
    found
}

/// The names of everything that differs.
pub fn differences<T: PartialEq>(
    before: &BTreeMap<PathBuf, T>,
    after: &BTreeMap<PathBuf, T>,
) -> Vec<String> {
    let names = before.keys().chain(after.keys()).collect::<std::collections::BTreeSet<_>>();
    names
        .into_iter()
        .filter(|name| before.get(*name) != after.get(*name))
        .map(|name| name.display().to_string())
        .collect()
}
