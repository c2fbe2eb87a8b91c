//! The variables that Bitnami's chart sets beyond etcd's own. Hooks and members read them.

use rusd_config::{Login, Notice};
use rusd_ops::admin::Admin;
use std::fs;

pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// The hooks read these, so a member must not report them as unknown.
const SUPPORTED: [&str; 14] = [
    "ETCD_DISABLE_PRESTOP",
    "ETCD_DISABLE_STORE_MEMBER_ID",
    "ETCD_ON_K8S",
    "ETCD_CLUSTER_DOMAIN",
    "ETCD_ROOT_PASSWORD",
    "ETCD_ROOT_PASSWORD_FILE",
    "ETCD_START_FROM_SNAPSHOT",
    "ETCD_INIT_SNAPSHOT_FILENAME",
    "ETCD_INIT_SNAPSHOTS_DIR",
    "ETCD_DISASTER_RECOVERY",
    "ETCD_SNAPSHOTS_DIR",
    "ETCD_SNAPSHOT_HISTORY_LIMIT",
    "ETCD_EXTRA_AUTH_FLAGS",
    "ETCD_PREUPGRADE_START_DELAY",
];
/// An unsupported setting with one of these in its name asks for security.
const SECURITY_WORDS: [&str; 8] =
    ["AUTH", "CERT", "CIPHER", "CORS", "PASSWORD", "SECURITY", "TLS", "WHITELIST"];
/// Where the chart mounts its values `configuration` and `existingConfigmap`.
const CONFIGURATION_DIR: &str = "/opt/bitnami/etcd/conf";
/// bcrypt accepts no more.
const PASSWORD_BYTES_MAX: usize = 72;

/// The environment of a process.
pub struct Variables(pub Vec<(String, String)>);

impl Variables {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(other, _)| other == name).map(|(_, value)| &value[..])
    }

    pub fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    pub fn is_on(&self, name: &str) -> bool {
        matches!(&self.text(name).to_lowercase()[..], "yes" | "true" | "t" | "1")
    }

    pub fn number(&self, name: &str, default: u64) -> Outcome<u64> {
        match self.text(name) {
            "" => Ok(default),
            text => {
                Ok(text.parse().map_err(|_| format!("{name} must be a number, not {text:?}"))?)
            }
        }
    }

    /// Whether the chart has started the image with a shell.
    pub fn is_from_chart(&self) -> bool {
        self.is_on("ETCD_RUSD_DROP_IN") && self.is_on("ETCD_ON_K8S")
    }

    /// Removes the chart's variables, and returns root's login. This also applies to a member that
    /// is started without the hook, so that none is open by mistake.
    ///
    /// # Errors
    /// A variable asks for security that the member would not have.
    pub fn take_for_member(&mut self) -> Outcome<Option<Login>> {
        if !self.is_on("ETCD_RUSD_DROP_IN") {
            return Ok(None);
        }
        self.check_support()?;
        let password = self.root_password()?;
        self.0.retain(|(name, _)| !SUPPORTED.contains(&&name[..]));
        Ok(password.map(|password| Login { name: "root".into(), password }))
    }

    /// Refuses what could leave the cluster less protected than the values say.
    pub fn check_support(&self) -> Outcome {
        let asks_for_security = |name: &str| {
            name == "ETCD_CONF_FILE"
                || (name.starts_with("ETCD_CFG_")
                    && SECURITY_WORDS.iter().any(|it| name.contains(it)))
        };
        let variable = self.0.iter().map(|(name, _)| name).find(|name| asks_for_security(name));
        let mut files = fs::read_dir(CONFIGURATION_DIR).into_iter().flatten();
        let has_unread_file = files.next().is_some() && self.text("ETCD_CONFIG_FILE").is_empty();
        let files = has_unread_file.then_some(CONFIGURATION_DIR);
        if let Some(setting) = variable.map(String::as_str).or(files) {
            return Err(format!(
                "{setting} is not supported, and may ask for security. Put etcd's own variables \
                 into the chart's extraEnvVars instead; see docs/statefulsets.md"
            )
            .into());
        }
        let name = "ALLOW_NONE_AUTHENTICATION";
        let is_open = self.root_password()?.is_none() && !self.is_on("ETCD_CLIENT_CERT_AUTH");
        if is_open && self.get(name).is_some() && !self.is_on(name) {
            return Err(format!(
                "{name} forbids an open cluster, but neither ETCD_ROOT_PASSWORD nor \
                 ETCD_CLIENT_CERT_AUTH is set"
            )
            .into());
        }
        Ok(())
    }

    pub fn root_password(&self) -> Outcome<Option<String>> {
        let password = match (self.text("ETCD_ROOT_PASSWORD_FILE"), self.text("ETCD_ROOT_PASSWORD"))
        {
            ("", "") => return Ok(None),
            ("", password) => password.to_owned(),
            // A shell drops these line ends too, as in `--user root:$(cat FILE)`.
            (path, _) => fs::read_to_string(path)
                .map_err(|error| format!("ETCD_ROOT_PASSWORD_FILE: read {path}: {error}"))?
                .trim_end_matches('\n')
                .to_owned(),
        };
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
            return Err(format!("root's password must have 1 to {PASSWORD_BYTES_MAX} bytes").into());
        }
        Ok(Some(password))
    }

    /// A warning if root's password has more than its file shows. It must stay as it is, because
    /// the chart's clients read the same file.
    pub fn password_notice(&self) -> Option<Notice> {
        let subject = "ETCD_ROOT_PASSWORD_FILE";
        let is_read = self.is_on("ETCD_RUSD_DROP_IN") && !self.text(subject).is_empty();
        let password = self.root_password().ok()?.filter(|_| is_read)?;
        rusd_gocompat::has_invisible_end(&password).then(|| Notice {
            warn: true,
            message: format!(
                "{subject} begins or ends with whitespace, which is part of root's password"
            ),
            subject: subject.into(),
            advice: Some(
                "save the file without spaces, a carriage return or a byte order mark".into(),
            ),
        })
    }

    /// The client URL of a pod, for the jobs, which the chart does not tell the port.
    pub fn client_url(&self, host: &str) -> String {
        format!("{}://{host}:2379", if self.has_tls() { "https" } else { "http" })
    }

    fn has_tls(&self) -> bool {
        self.is_on("ETCD_AUTO_TLS") || !self.text("ETCD_CERT_FILE").is_empty()
    }

    /// The variables with which etcdctl reaches the members as root. The user's own ones stay.
    pub fn for_clients(&self) -> Outcome<Vec<(&'static str, String)>> {
        let mut all = Vec::new();
        if let Some(password) = self.root_password()?.filter(|_| self.get("ETCDCTL_USER").is_none())
        {
            all.extend([("ETCDCTL_USER", "root".into()), ("ETCDCTL_PASSWORD", password)]);
        }
        let has_ca = !self.text("ETCD_TRUSTED_CA_FILE").is_empty();
        if has_ca {
            let files = [
                ("ETCDCTL_CACERT", "ETCD_TRUSTED_CA_FILE"),
                ("ETCDCTL_CERT", "ETCD_CERT_FILE"),
                ("ETCDCTL_KEY", "ETCD_KEY_FILE"),
            ];
            all.extend(files.map(|(name, source)| (name, self.text(source).into())));
        }
        // Without a CA, the chart tells its jobs to skip the verification. The pods do the same.
        let skips = match self.text("ETCD_EXTRA_AUTH_FLAGS").trim() {
            "" => self.has_tls() && !has_ca && self.get("ETCDCTL_CACERT").is_none(),
            "--insecure-skip-tls-verify" => true,
            _ => {
                return Err("ETCD_EXTRA_AUTH_FLAGS supports only --insecure-skip-tls-verify".into());
            }
        };
        all.extend(skips.then(|| ("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "true".into())));
        all.retain(|(name, _)| self.get(name).is_none());
        Ok(all)
    }

    pub fn admin(&self, endpoints: &[String]) -> Outcome<Admin> {
        let admin = Admin::in_pod().with("ETCDCTL_ENDPOINTS", &endpoints.join(","));
        Ok(self.for_clients()?.iter().fold(admin, |admin, (name, value)| admin.with(name, value)))
    }
}

#[test]
fn a_member_refuses_security_that_it_would_not_have() {
    let take = |line: &str| {
        let line = format!("ETCD_RUSD_DROP_IN=true {line}");
        let pairs = line.split(' ').filter_map(|pair| pair.split_once('='));
        let mut all = Variables(pairs.map(|(name, value)| (name.into(), value.into())).collect());
        all.take_for_member().ok().map(|login| login.map(|it| it.password))
    };
    let closed = "ALLOW_NONE_AUTHENTICATION=no";
    assert_eq!(take(&format!("{closed} ETCD_ROOT_PASSWORD=a:b")), Some(Some("a:b".into())));
    assert_eq!(take(&format!("{closed} ETCD_CLIENT_CERT_AUTH=true")), Some(None));
    assert_eq!(take("ALLOW_NONE_AUTHENTICATION=yes ETCD_CFG_LOG_LEVEL=warn"), Some(None));
    for refused in [
        closed,
        &format!("{closed} ETCD_ROOT_PASSWORD="),
        &format!("ETCD_ROOT_PASSWORD={}", "x".repeat(73)),
        "ETCD_ROOT_PASSWORD_FILE=/dev/null",
        "ETCD_ROOT_PASSWORD_FILE=/no/such/file",
        "ETCD_CFG_CLIENT_TRANSPORT_SECURITY_CERT_FILE=x",
    ] {
        assert_eq!(take(refused), None, "{refused}");
    }
}

#[test]
fn whitespace_at_an_end_of_the_password_is_reported() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().to_string_lossy().into_owned();
    let all = [("ETCD_RUSD_DROP_IN", "true".into()), ("ETCD_ROOT_PASSWORD_FILE", path)];
    let variables = Variables(all.map(|(name, value)| (name.into(), value)).into());
    for (text, warns) in
        [("a b\n", false), ("a\r\n", true), ("a \n", true), ("\ta", true), ("\u{feff}a", true)]
    {
        fs::write(file.path(), text).expect("written");
        assert_eq!(variables.password_notice().is_some(), warns, "{text:?}");
    }
}
