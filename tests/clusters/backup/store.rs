//! The object store of a test: a directory, or a real MinIO on loopback.

use rusd::backup::continuous::{Archive, generate_key};
use rusd::config::{StoreAccess, StoreUrl};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{Process, RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, find_tool, ports, rusd, skipped};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// Signals for [`Store::hold_uploads`].
#[derive(Clone, Default)]
pub struct UploadHold {
    /// An upload is waiting.
    pub reached: CancellationToken,
    /// Uploads may pass.
    pub released: CancellationToken,
}

pub struct Store {
    pub url: String,
    /// MinIO's port, and its process while it runs.
    minio: Option<(u16, Option<Process>)>,
    directory: TempDir,
}

impl Store {
    /// A `file://` store with a new key.
    pub fn local() -> Self {
        let directory =
            tempfile::Builder::new().prefix("rusd-test-").tempdir().expect("a directory");
        let url = format!("file://{}/store/backups", directory.path().display());
        let store = Self { url, minio: None, directory };
        std::fs::write(store.path("key"), generate_key()).expect("written");
        let credentials = "AWS_ACCESS_KEY_ID=testkey\nAWS_SECRET_ACCESS_KEY=testsecret123\n";
        std::fs::write(store.path("credentials"), credentials).expect("written");
        store
    }

    /// An `s3://` store; `None` if MinIO is not installed, and `test` is then reported as skipped.
    pub async fn minio(test: &str) -> Option<Self> {
        if find_tool("minio").is_none() {
            skipped(test, "MinIO is missing; tools/minio.sh installs it");
            return None;
        }
        let (mut store, port) = (Self::local(), ports::free());
        std::fs::create_dir_all(store.path("store/backups")).expect("created");
        store.url = format!("s3://backups/a path?endpoint=http://127.0.0.1:{port}");
        store.minio = Some((port, None));
        store.start().await;
        Some(store)
    }

    /// Starts MinIO.
    pub async fn start(&mut self) {
        let mut command = Command::new(find_tool("minio").expect("it was found before"));
        let (data, log) = (self.path("store"), self.path("minio.log"));
        command.env_clear().env("HOME", self.directory.path());
        command.envs([("MINIO_ROOT_USER", "testkey"), ("MINIO_ROOT_PASSWORD", "testsecret123")]);
        command
            .envs(["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"].map(|at| (at, "off")));
        let (port, process) = self.minio.as_mut().expect("it is MinIO");
        command.args(["server", "--quiet", "--address", &format!("127.0.0.1:{port}")]).arg(data);
        *process = Some(Process::spawn(command, &log));
        let port = *port;
        eventually("MinIO", || async {
            get(port, "/minio/health/cluster").await.filter(|page| page.contains(" 200 "))
        })
        .await;
    }

    /// Puts a proxy before MinIO, which delays uploads.
    pub async fn hold_uploads(&mut self, hold: UploadHold) {
        let (port, proxy) = (self.minio.as_ref().expect("it is MinIO").0, ports::free());
        let listener = TcpListener::bind(("127.0.0.1", proxy)).await.expect("a reserved port");
        self.url = self.url.replace(&format!(":{port}"), &format!(":{proxy}"));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, port, hold.clone()));
            }
        });
    }

    /// Kills MinIO.
    pub fn stop(&mut self) {
        self.minio.as_mut().expect("it is MinIO").1 = None;
    }

    /// A path in the store's temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The member flags that upload here.
    pub fn flags(&self) -> Vec<String> {
        vec![
            format!("--rusd-backup-to={}", self.url),
            format!("--rusd-backup-key-file={}", self.path("key").display()),
            format!("--rusd-backup-credentials-file={}", self.path("credentials").display()),
        ]
    }

    /// Prepares members that upload here.
    pub fn prepare(&self, count: usize, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare(count, flags);
        cluster.members.iter_mut().for_each(|member| member.flags.extend(self.flags()));
        cluster
    }

    /// Starts members, and waits for their first base.
    pub async fn cluster(&self, count: usize, flags: &[&str]) -> Cluster {
        let mut cluster = self.prepare(count, flags);
        cluster.start_all();
        cluster.wait_all().await;
        wait_metric(&cluster, 0, "rusd_backup_upload_age_seconds", |_| true).await;
        cluster
    }

    /// Runs a command of `rusd` that can read this store. `URL` in an argument stands for it.
    pub fn rusd(&self, arguments: &[&str]) -> RunOutput {
        let mut command = Command::new(rusd());
        command.args(arguments.iter().map(|argument| argument.replace("URL", &self.url)));
        // A member's flag conflicts with its variable.
        if !arguments.iter().any(|argument| argument.starts_with("--rusd-backup-to")) {
            command.env("ETCD_RUSD_BACKUP_KEY_FILE", self.path("key"));
            command.env("ETCD_RUSD_BACKUP_CREDENTIALS_FILE", self.path("credentials"));
        }
        run(command, TEST_TIMEOUT)
    }

    /// Like [`Self::rusd`], and returns the output of a command that must succeed.
    pub fn output(&self, arguments: &[&str]) -> String {
        let done = self.rusd(arguments);
        assert_eq!(done.code, Some(0), "{arguments:?}: {done:?}");
        done.stdout
    }

    /// Runs `rusd restore` with a member's flags.
    pub fn restore(&self, cluster: &Cluster, member: usize, target: &[&str]) -> RunOutput {
        let command = cluster.command(member);
        let flags = command.get_args().map(|flag| flag.to_str().expect("UTF-8"));
        let arguments = ["restore", "URL"].into_iter().chain(target.iter().copied());
        self.rusd(&arguments.chain(flags).collect::<Vec<_>>())
    }

    /// The timelines of `rusd backup list`, the most recent last.
    pub fn timelines(&self) -> Vec<Value> {
        let listed = self.rusd(&["backup", "list", "URL", "-w", "json"]).stdout;
        let listed: Value = serde_json::from_str(&listed).unwrap_or_default();
        listed["timelines"].as_array().cloned().unwrap_or_default()
    }

    /// Waits until the most recent of `count` timelines can restore `revision`.
    pub async fn wait_uploaded(&self, count: usize, revision: i64) -> Value {
        eventually(&format!("revision {revision} in timeline {count}"), || async {
            let timelines = self.timelines();
            assert!(timelines.len() <= count, "{timelines:?}");
            let newest = timelines.get(count - 1)?;
            let end = newest["windows"].as_array()?.last()?["to"]["revision"].as_i64()?;
            (end >= revision).then(|| newest.clone())
        })
        .await
    }

    /// Uses the store through the library, which blocks.
    pub fn with_archive<T: Send>(&self, work: impl FnOnce(&Archive, &Path) -> T + Send) -> T {
        let access = StoreAccess {
            url: StoreUrl::parse(&self.url).expect("a URL"),
            key_file: Some(self.path("key")),
            plaintext: false,
            credentials_file: Some(self.path("credentials")),
            instance_role: false,
        };
        let archive = Archive::open(&access, Default::default(), Default::default());
        let (archive, scratch) = (archive.expect("it opens"), self.directory.path());
        std::thread::scope(|scope| {
            scope.spawn(|| work(&archive, scratch)).join().expect("no panic")
        })
    }

    /// The files of one kind (`base`, `log`) in a local store, in order.
    pub fn files(&self, kind: &str) -> Vec<PathBuf> {
        let entries = |directory: PathBuf| {
            std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
        };
        let timelines = entries(self.path("store/backups"));
        let mut files: Vec<_> =
            timelines.flat_map(|timeline| entries(timeline.join(kind))).collect();
        // An upload in progress.
        files.retain(|file| !file.to_string_lossy().contains('#'));
        files.sort();
        files
    }
}

async fn relay(mut client: TcpStream, port: u16, hold: UploadHold) -> std::io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    let (mut request, mut response) = ([0; 4096], [0; 4096]);
    loop {
        tokio::select! {
            Ok(bytes @ 1..) = client.read(&mut request) => {
                if request.starts_with(b"PUT ") {
                    hold.reached.cancel();
                    hold.released.cancelled().await;
                }
                server.write_all(&request[..bytes]).await?;
            }
            Ok(bytes @ 1..) = server.read(&mut response) => {
                client.write_all(&response[..bytes]).await?;
            }
            else => return Ok(()),
        }
    }
}

async fn get(port: u16, path: &str) -> Option<String> {
    request("GET", port, path).await
}

pub async fn request(method: &str, port: u16, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
    let request = format!("{method} {path} HTTP/1.0\r\nHost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok().map(|_| response)
}

/// Waits until a member has a metric with an acceptable value.
pub async fn wait_metric(
    cluster: &Cluster,
    member: usize,
    name: &str,
    accepts: impl Fn(f64) -> bool,
) {
    eventually(name, || async {
        let text = get(cluster.members[member].client_port, "/metrics").await?;
        rusd_ctl::HttpResponse { text, date_secs: None }
            .metric(name)
            .filter(|value| accepts(*value))
    })
    .await;
}
