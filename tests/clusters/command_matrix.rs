//! The built-in etcdctl and rusd's own commands in every kind of cluster: one and three members;
//! plain, and mutual TLS with users; all healthy, or with a learner, a hung member or a dead one as
//! the first endpoint.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use serde_json::Value;
use std::process::Command;

/// Long election timeouts, so that a busy machine causes no election that fails a write.
const FLAGS: [&str; 3] =
    ["--bcrypt-cost=4", "--strict-reconfig-check=false", "--election-timeout=4000"];
/// For commands that must succeed at the first attempt. One that waits for a hung member fails.
const LONG_TIMEOUTS: &str = "--dial-timeout=40s --command-timeout=40s";

struct Scene {
    cluster: Cluster,
    is_secure: bool,
    /// The members that are given as endpoints, in order.
    endpoints: Vec<usize>,
}

impl Scene {
    async fn start(count: usize, is_secure: bool) -> Self {
        let cluster = Cluster::prepare(count, &FLAGS);
        let mut scene = Self { cluster, is_secure, endpoints: (0..count).collect() };
        if is_secure {
            let made = scene.run("certs . --member=all=127.0.0.1 --client=nobody");
            assert_eq!(made.code, Some(0), "{made:?}");
        }
        (0..count).for_each(|member| scene.launch(member));
        scene.cluster.wait_all().await;
        if is_secure {
            for args in ["user add root:pw", "user grant-role root root", "auth enable"] {
                scene.succeed(&format!("ctl {args}"));
            }
        }
        scene
    }

    fn url(&self, plain: &str) -> String {
        plain.replace("http:", if self.is_secure { "https:" } else { "http:" })
    }

    fn launch(&mut self, member: usize) {
        let it = &self.cluster.members[member];
        let (client, peer) = (self.url(&it.client_url()), self.url(&it.peer_url()));
        let root = self.cluster.root().display();
        let mut flags = format!(
            "--listen-client-urls={client} --advertise-client-urls={client} \
             --listen-peer-urls={peer} --initial-advertise-peer-urls={peer}"
        );
        for side in ["", "peer-"].iter().filter(|_| self.is_secure) {
            flags += &format!(
                " --{side}cert-file={root}/member-all.crt --{side}key-file={root}/member-all.key \
                 --{side}trusted-ca-file={root}/ca.crt --{side}client-cert-auth"
            );
        }
        self.cluster.members[member].flags.extend(flags.split(' ').map(str::to_owned));
        self.cluster.initial_cluster = self.url(&self.cluster.peers());
        self.cluster.start(member);
    }

    fn run(&self, line: &str) -> RunOutput {
        let urls = self.endpoints.iter().map(|member| self.cluster.members[*member].client_url());
        let mut command = Command::new(rusd());
        command.args(line.split(' ')).current_dir(self.cluster.root());
        command.env("ETCDCTL_ENDPOINTS", self.url(&urls.collect::<Vec<_>>().join(",")));
        if self.is_secure {
            command.envs([("ETCDCTL_CACERT", "ca.crt"), ("ETCDCTL_USER", "root:pw")]);
            command.envs([("ETCDCTL_CERT", "nobody.crt"), ("ETCDCTL_KEY", "nobody.key")]);
        }
        run(command, TEST_TIMEOUT)
    }

    fn succeed(&self, line: &str) -> String {
        let ended = self.run(&format!("{line} {LONG_TIMEOUTS}"));
        assert_eq!(ended.code, Some(0), "{line}: {ended:?}");
        ended.stdout
    }

    /// Repeats a command until its output is as expected. These commands wait out their timeout for
    /// a hung member, so it starts short and grows for slow machines.
    fn reports(&self, line: &str, is_expected: impl Fn(&Value) -> bool) {
        let deadline = std::time::Instant::now() + 2 * TEST_TIMEOUT;
        for secs in [1, 3].into_iter().chain(std::iter::repeat(8)) {
            let timeouts = match line.starts_with("doctor") {
                true => String::new(),
                false => format!(" --dial-timeout={secs}s --command-timeout={secs}s"),
            };
            let ended = self.run(&format!("{line} -w json{timeouts}"));
            if serde_json::from_str(&ended.stdout).is_ok_and(|report| is_expected(&report)) {
                return;
            }
            assert!(std::time::Instant::now() < deadline, "{line}: {ended:?}");
        }
    }

    fn doctor(&self, member: usize) -> String {
        let data_dir = self.cluster.members[member].data_dir.display();
        format!("doctor --data-dir={data_dir}")
    }

    /// Runs all commands. `finding` is what `status` must report, if anything.
    fn check(&self, state: &str, finding: Option<&str>) {
        let down = usize::from(finding == Some("member_down"));
        let last = *self.endpoints.last().expect("there are endpoints");
        std::thread::scope(|scope| {
            scope.spawn(|| self.check_keys(state));
            scope.spawn(|| {
                self.reports("status", |report| {
                    all(&report["findings"], "name") == Vec::from_iter(finding)
                })
            });
            scope.spawn(|| {
                self.reports("top --interval=200ms", |report| {
                    let roles = all(&report["members"], "role");
                    roles.len() == self.endpoints.len()
                        && roles.iter().filter(|role| **role == "down").count() == down
                        && !report.to_string().contains("balancer")
                })
            });
            scope.spawn(|| {
                self.succeed(&format!("limit set /{state}-limited/ --writes=5/s"));
                self.reports("limit list", |report| report.to_string().contains(state));
            });
            scope.spawn(|| {
                self.reports(&self.doctor(last), |report| {
                    levels(report, "cluster") == ["ok"]
                        && levels(report, "others").iter().filter(|it| **it != "ok").count() == down
                })
            });
        });
    }

    fn check_keys(&self, state: &str) {
        let put: Value =
            serde_json::from_str(&self.succeed(&format!("ctl put {state} one -wjson")))
                .expect("JSON");
        assert_eq!(self.succeed(&format!("ctl get --stream {state}")), format!("{state}\none\n"));
        assert_eq!(self.succeed(&format!("ctl del {state}")), "1\n");
        assert!(self.succeed(&format!("history {state}")).contains("one"));
        let revision = &put["header"]["revision"];
        let undone = self.succeed(&format!("undo {state} --to-revision={revision} --yes"));
        assert!(undone.contains("1 key done"), "{undone}");
        assert_eq!(self.succeed(&format!("ctl get {state}")), format!("{state}\none\n"));
        assert_eq!(self.succeed("ctl member list").lines().count(), self.endpoints.len());
        // A lease, a keep-alive stream and a transaction.
        let locked = self.run(&format!("ctl {LONG_TIMEOUTS} lock --ttl=60 job echo held"));
        assert_eq!((locked.code, &locked.stdout[..]), (Some(0), "held\n"), "{locked:?}");
        let watch = format!("ctl {LONG_TIMEOUTS} watch --rev={revision} {state} -- sh stop.sh");
        std::fs::write(self.cluster.root().join("stop.sh"), "kill $PPID").expect("it writes");
        assert!(self.run(&watch).stdout.contains("PUT\n"));
    }

    async fn check_with_learner(&mut self) {
        let learner =
            self.cluster.add(&[&FLAGS[..], &["--initial-cluster-state=existing"]].concat());
        let url = self.url(&self.cluster.members[learner].peer_url());
        let added = self.succeed(&format!("ctl member add new --learner --peer-urls={url} -wjson"));
        self.launch(learner);
        self.cluster.wait_ready(learner).await;
        self.endpoints.insert(0, learner);
        self.check("learner", Some("learner_ready"));
        self.endpoints.remove(0);
        let added: Value = serde_json::from_str(&added).expect("JSON");
        let id = added["member"]["ID"].as_u64().expect("an ID");
        self.succeed(&format!("ctl member remove {id:x}"));
        self.cluster.kill(learner);
    }
}

/// A text field of all objects in a list.
fn all<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    list.as_array().into_iter().flatten().filter_map(|item| item[field].as_str()).collect()
}

/// The levels of the findings of one of the doctor's checks.
fn levels<'a>(report: &'a Value, name: &str) -> Vec<&'a str> {
    let checks = report["checks"].as_array().into_iter().flatten();
    checks
        .filter(|check| check["name"] == name)
        .flat_map(|it| all(&it["findings"], "level"))
        .collect()
}

async fn one_member(is_secure: bool) {
    let mut scene = Scene::start(1, is_secure).await;
    scene.check("healthy", None);
    scene.check_with_learner().await;
    scene.cluster.kill(0);
    scene.reports("status", |report| all(&report["findings"], "name") == ["no_answer"]);
    let top = scene.run("top --dial-timeout=500ms --command-timeout=500ms");
    assert!(top.code != Some(0) && top.stderr.contains("`rusd status`"), "{top:?}");
}

async fn three_members(is_secure: bool) {
    let mut scene = Scene::start(3, is_secure).await;
    scene.check("healthy", None);
    scene.check_with_learner().await;
    // The leader goes last, so that no election is needed.
    let leader = eventually("a leader", || async {
        let report: Value = serde_json::from_str(&scene.run("status -wjson").stdout).ok()?;
        all(&report["members"], "role").iter().position(|role| *role == "leader")
    })
    .await;
    scene.endpoints.rotate_left((leader + 1) % 3);
    scene.cluster.stop(scene.endpoints[0]);
    scene.check("hung", Some("member_down"));
    scene.cluster.kill(scene.endpoints[0]);
    scene.check("down", Some("member_down"));
    scene.cluster.kill(scene.endpoints[1]);
    scene.reports(&scene.doctor(leader), |report| {
        report["verdict"] == "wrong" && report.to_string().contains("quorum lost: 1 of 3")
    });
    scene.reports("status", |report| all(&report["findings"], "name").contains(&"no_majority"));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_plain_member() {
    one_member(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_with_tls_and_users() {
    one_member(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_plain_members() {
    three_members(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_with_tls_and_users() {
    three_members(true).await;
}
