//! TLS and users, which most seeds have.
//!
//! Members and clients present certificates of one CA. The scenario's own certificate names the
//! user `root`. The recorded clients log in as [`APP`], with simple tokens or with JWTs.

use crate::cluster::{Cluster, host, name};
use crate::names::host_name;
use crate::proxies::{GATEWAY, PROXY};
use crate::requests::retry;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rusd::pb::authpb::{Permission, permission};
use rusd::pb::etcdserverpb as pb;
use rusd_sim::protocol::address;
use rusd_transport::Dialer;
use rusd_transport::tls::{Connector, PairFiles, Settings};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

/// The user of the recorded clients, and its password.
pub const APP: (&str, &str) = ("app", "secret");
/// The password of `root`, which commands may use in place of its certificate.
pub const ROOT_PASSWORD: &str = "root-secret";
/// Longer than any run, even on a clock that is a day off.
pub const LONG_VALIDITY: Duration = Duration::from_secs(90 * 86_400);
/// Every host's directory is beside this one.
const DIRECTORY: &str = "../pki";
const ROOT: &str = "root";
/// A client certificate that names no user.
const ANONYMOUS: &str = "anonymous";

/// It exists only in a world with TLS.
static AUTHORITY: OnceLock<Issuer<'static, KeyPair>> = OnceLock::new();

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Tokens {
    Simple,
    Signed,
}

pub fn has_tls() -> bool {
    AUTHORITY.get().is_some()
}

pub fn scheme() -> &'static str {
    if has_tls() { "https" } else { "http" }
}

/// Creates the CA and all certificates, and makes the clients of this process use them. Returns the
/// flags that all members share.
pub fn set_up(seats: usize, tokens: Tokens) -> Vec<String> {
    std::fs::create_dir(DIRECTORY).expect("the real disk works");
    let mut parameters = parameters("ca", Vec::new(), LONG_VALIDITY);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = new_key();
    replace("ca.crt", &parameters.self_signed(&key).expect("a certificate").pem());
    AUTHORITY.get_or_init(|| Issuer::new(parameters, key));
    (0..seats).chain([PROXY]).for_each(|seat| issue_for(seat, LONG_VALIDITY).install());
    [ROOT, ANONYMOUS].iter().for_each(|name| issue(name, Vec::new(), LONG_VALIDITY).install());
    rusd_testkit::client::dial_with(dialer_as(ROOT));
    let mut flags = trust_flags();
    if tokens == Tokens::Signed {
        replace("jwt.key", "a secret that all members share, of more than 32 bytes");
        // A clock that is a day off must not end every token.
        flags.push(format!(
            "--auth-token=jwt,sign-method=HS256,ttl=100h,priv-key={}",
            path("jwt.key")
        ));
    }
    flags
}

/// The flags with which a member checks certificates and passwords.
pub fn trust_flags() -> Vec<String> {
    let mut flags = vec!["--bcrypt-cost=4".to_owned()];
    for side in ["", "peer-"] {
        flags.push(format!("--{side}trusted-ca-file={}", path("ca.crt")));
        flags.push(format!("--{side}client-cert-auth=true"));
    }
    flags
}

/// The flags that name a member's own files.
pub fn member_flags(seat: usize) -> Vec<String> {
    let files = [("cert", "crt"), ("key", "key")];
    let of_side = |side| {
        files.map(|(flag, kind)| format!("--{side}{flag}-file={}.{kind}", path(&name(seat))))
    };
    if has_tls() { [of_side(""), of_side("peer-")].concat() } else { Vec::new() }
}

fn dialer_as(name: &str) -> Dialer {
    let [certificate, key] = ["crt", "key"].map(|kind| path(&format!("{name}.{kind}")).into());
    let settings = Settings {
        pair: Some(PairFiles { certificate, key }),
        trusted_ca: Some(path("ca.crt").into()),
        ..Settings::default()
    };
    Dialer::new(Arc::new(Connector::new(&settings).expect("the files are valid")))
}

/// A dialer whose certificate names no user.
pub fn anonymous_dialer() -> Dialer {
    if has_tls() { dialer_as(ANONYMOUS) } else { Dialer::default() }
}

fn client_flags(name: &str) -> Vec<String> {
    let files = [("cacert", "ca", "crt"), ("cert", name, "crt"), ("key", name, "key")];
    let flags = files.map(|(flag, name, kind)| format!("--{flag}={}.{kind}", path(name)));
    if has_tls() { flags.into() } else { Vec::new() }
}

/// The flags with which a command acts as root, by its certificate.
pub fn command_flags() -> Vec<String> {
    client_flags(ROOT)
}

/// The flags with which `rusd grpc-proxy` serves TLS, and reaches the members.
pub fn proxy_flags() -> Vec<String> {
    let own = member_flags(PROXY).into_iter().filter(|flag| !flag.starts_with("--peer-"));
    own.chain(client_flags(ANONYMOUS)).collect()
}

/// A certificate and its key that are not on the disk yet.
pub struct Pair {
    name: String,
    certificate: String,
    key: String,
}

impl Pair {
    pub fn install_key(&self) {
        replace(&format!("{}.key", self.name), &self.key);
    }

    pub fn install(&self) {
        self.install_key();
        replace(&format!("{}.crt", self.name), &self.certificate);
    }
}

/// A member's pair, for its address and its host name. It expires after `validity`.
pub fn issue_for(seat: usize, validity: Duration) -> Pair {
    // The gateway passes TLS through, so its clients see the members' certificates.
    let addresses = [seat, GATEWAY].map(|seat| address(host(seat)).to_string());
    let hosts = addresses.into_iter().chain([host_name(seat)]).collect();
    issue(&name(seat), hosts, validity)
}

fn issue(name: &str, hosts: Vec<String>, validity: Duration) -> Pair {
    let key = new_key();
    let signed = parameters(name, hosts, validity).signed_by(&key, AUTHORITY.get().expect("a CA"));
    Pair {
        name: name.into(),
        certificate: signed.expect("a certificate").pem(),
        key: key.serialize_pem(),
    }
}

/// Ed25519 makes the cheapest handshakes.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("a key")
}

fn parameters(name: &str, hosts: Vec<String>, validity: Duration) -> CertificateParams {
    let mut parameters = CertificateParams::new(hosts).expect("valid names");
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    let field = if name == ANONYMOUS { DnType::OrganizationName } else { DnType::CommonName };
    parameters.distinguished_name.push(field, name);
    parameters.not_before = (SystemTime::now() - LONG_VALIDITY).into();
    parameters.not_after = (SystemTime::now() + validity).into();
    parameters
}

fn path(file: &str) -> String {
    format!("{DIRECTORY}/{file}")
}

/// Each version is a new file. Otherwise the real time would decide whether a member sees a change.
fn replace(file: &str, text: &str) {
    std::fs::write(path("new"), text).expect("the real disk works");
    std::fs::rename(path("new"), path(file)).expect("the real disk works");
}

/// The permission to read and write the keys from `key` to `range_end`.
pub fn permission(key: &str, range_end: &str) -> Option<Permission> {
    let perm_type = permission::Type::Readwrite.into();
    Some(Permission {
        perm_type,
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
    })
}

/// Adds `root` and [`APP`], and turns authentication on. It retries through any fault.
pub async fn enable_users(cluster: &Cluster) {
    enable_users_at(|| cluster.pick(&cluster.voters()), APP, ("\0", "\0")).await;
}

/// The same for any cluster, with one ordinary user who may write a range.
pub async fn enable_users_at(seat: impl Fn() -> usize, user: (&str, &str), range: (&str, &str)) {
    /// A retry finds what an attempt with an unknown outcome has done.
    fn done<T>(result: Result<T, tonic::Status>) -> Result<(), tonic::Status> {
        result.map(drop).or_else(|status| {
            if status.message().contains("already exists") { Ok(()) } else { Err(status) }
        })
    }
    for (name, password) in [(ROOT, ROOT_PASSWORD), user] {
        retry(&seat, async |mut client| {
            let user = pb::AuthUserAddRequest {
                name: name.into(),
                password: password.into(),
                ..Default::default()
            };
            done(client.auth.user_add(user).await)?;
            done(client.auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await)?;
            let grant = pb::AuthRoleGrantPermissionRequest {
                name: name.into(),
                perm: permission(range.0, range.1),
            };
            client.auth.role_grant_permission(grant).await?;
            client
                .auth
                .user_grant_role(pb::AuthUserGrantRoleRequest {
                    user: name.into(),
                    role: name.into(),
                })
                .await
        })
        .await;
    }
    retry(&seat, async |mut client| client.auth.auth_enable(pb::AuthEnableRequest {}).await).await;
    println!("authentication is on");
}
