//! TLS and mTLS handshakes over real sockets, with certificates generated for each case.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SanType, SerialNumber,
};
use rusd_transport::tls::{
    self, Acceptor, Allowed, Connector, PairFiles, PrivateKey, Settings, Subject, Versions,
    generate,
};
use rusd_transport::{Dialer, Listener, Port, RejectedConnection, Stream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;
use time::{Duration, OffsetDateTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use url::Url;

/// A CA with a directory for what it signs.
struct Authority {
    directory: TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "test CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key"))
            .expect("a CA");
        let authority = Self { directory: tempfile::tempdir().expect("a directory"), issuer };
        authority.write("ca.pem", authority.issuer.pem().as_bytes());
        authority
    }

    fn write(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.directory.path().join(name);
        std::fs::write(&path, content).expect("it writes");
        path
    }

    fn bundle(&self) -> PathBuf {
        self.directory.path().join("ca.pem")
    }

    /// A key pair for `localhost` and 127.0.0.1 with this common name, modified by `change`.
    fn sign(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> PairFiles {
        let mut params =
            CertificateParams::new(["localhost".to_owned(), "127.0.0.1".into()]).expect("names");
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        change(&mut params);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        PairFiles {
            certificate: self.write(&format!("{name}.pem"), certificate.pem().as_bytes()),
            key: self.write(&format!("{name}.key"), key.serialize_pem().as_bytes()),
        }
    }

    /// Both sides trust this CA, and each presents `pair`.
    fn settings(&self, pair: PairFiles) -> Settings {
        Settings {
            pair: Some(pair),
            trusted_ca: Some(self.bundle()),
            client_cert_auth: true,
            ..Settings::default()
        }
    }
}

fn listen(settings: &Settings, plain: bool) -> (Listener, String) {
    let port =
        Port::bind(&Url::parse("https://127.0.0.1:0").expect("a URL"), false).expect("a free port");
    let address = port.to_string();
    let port =
        port.with_tls(Arc::new(Acceptor::new(settings).expect("the settings are good")), plain);
    (port.listen().expect("a runtime"), address)
}

fn dialer(settings: &Settings) -> Dialer {
    Dialer::new(Arc::new(Connector::new(settings).expect("the settings are good")))
}

/// Makes one connection, and returns the outcome on the server and on the client.
async fn handshake(
    server: &Listener,
    address: &str,
    client: &Settings,
) -> (Result<Stream, RejectedConnection>, Result<String, String>) {
    let urls = [format!("https://{address}")];
    let calling = async {
        let mut stream = dialer(client).dial(&urls).await.map_err(|error| error.to_string())?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await.map_err(|error| error.to_string())?;
        Ok(text)
    };
    let answering = async {
        let mut stream = server.accept().await.open().await?;
        stream.write_all(b"hello").await.expect("the client reads");
        stream.shutdown().await.expect("the client reads");
        Ok(stream)
    };
    tokio::join!(answering, calling)
}

#[tokio::test]
async fn a_valid_certificate_is_accepted() {
    let authority = Authority::new();
    let settings = authority.settings(authority.sign("member", |_| {}));
    for (tls12, tls13) in [(true, true), (true, false), (false, true)] {
        let settings = Settings { versions: Versions { tls12, tls13 }, ..settings.clone() };
        let (server, address) = listen(&settings, false);
        let (stream, heard) = handshake(&server, &address, &settings).await;
        let stream = stream.expect("it is let in");
        assert_eq!((heard.as_deref(), stream.is_tls()), (Ok("hello"), true));
        assert_eq!(
            stream.remote().certificate.as_ref().expect("it was asked for").common_name,
            "member"
        );
    }
    let (only12, only13) =
        (Versions { tls12: true, tls13: false }, Versions { tls12: false, tls13: true });
    let (server, address) = listen(&Settings { versions: only13, ..settings.clone() }, false);
    let (_, heard) = handshake(&server, &address, &Settings { versions: only12, ..settings }).await;
    assert_eq!(heard, Err("remote error: tls: protocol version not supported".into()));
}

#[tokio::test]
async fn an_inbound_connection_replaces_a_dial_only_with_the_expected_name() {
    let authority = Authority::new();
    let settings = authority.settings(authority.sign("member", |_| {}));
    let (server, address) = listen(&settings, false);
    let stream = handshake(&server, &address, &settings).await.0.expect("it is accepted");
    let anonymous = stream.remote().address.into();
    // With a certificate, with TLS only, and in plaintext.
    let trusts = |dialer: &Dialer, urls: &str| {
        let urls: Vec<String> = urls.split(',').map(Into::into).collect();
        [(stream.remote(), true), (&anonymous, true), (&anonymous, false)]
            .map(|(remote, is_tls)| dialer.trusts_inbound(&urls, remote, is_tls))
    };
    let strict = dialer(&settings);
    assert_eq!(trusts(&strict, "http://other:1"), [true; 3]);
    assert_eq!(trusts(&strict, "https://other:1,https://127.0.0.1:1"), [true, false, false]);
    assert_eq!(trusts(&strict, "https://other:1,http://localhost:1"), [false; 3]);
    let discovered = strict.with_server_name(Some("localhost"));
    assert_eq!(trusts(&discovered, "https://other:1"), [true, false, false]);
    let auto_tls = dialer(&Settings { insecure_skip_verify: true, ..Settings::default() });
    assert_eq!(trusts(&auto_tls, "https://other:1"), [true, true, false]);
}

#[tokio::test]
async fn a_missing_or_invalid_certificate_is_rejected() {
    let authority = Authority::new();
    let settings = authority.settings(authority.sign("member", |_| {}));
    let (server, address) = listen(&settings, false);
    let with = |pair| Settings { pair, ..settings.clone() };
    let expired = authority
        .sign("old", |params| params.not_after = OffsetDateTime::now_utc() - Duration::days(1));
    let for_servers = authority.sign("server", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]
    });
    let elsewhere = Authority::new();
    let strangers = elsewhere.sign("stranger", |_| {});
    for (pair, reason, whose, why) in [
        (None, "tls: client didn't provide a certificate", "", "has shown no certificate"),
        (
            Some(expired),
            "tls: failed to verify certificate: x509: certificate has expired or is not yet valid",
            "CN=old",
            "expired on 2",
        ),
        (
            Some(for_servers),
            "tls: failed to verify certificate: x509: certificate specifies an incompatible key \
             usage",
            "CN=server",
            "lacks clientAuth",
        ),
        (
            Some(strangers),
            "tls: failed to verify certificate: x509: certificate signed by unknown authority",
            "CN=stranger",
            "ca.pem",
        ),
    ] {
        let (stream, heard) = handshake(&server, &address, &with(pair)).await;
        let refused = stream.expect_err(reason);
        let shown =
            refused.remote.certificate.map(|certificate| certificate.subject()).unwrap_or_default();
        assert_eq!((refused.error.as_str(), shown.as_str()), (reason, whose));
        assert!(refused.explanation.contains(why), "{}", refused.explanation);
        assert!(
            heard.expect_err("the connection was closed").starts_with("remote error: tls: "),
            "{reason}"
        );
    }
}

#[tokio::test]
async fn only_some_of_a_ca_may_be_allowed() {
    let authority = Authority::new();
    let settings = authority.settings(authority.sign("a", |_| {}));
    for (allowed, enters) in [
        (Allowed::CommonNames(vec!["b".into(), "a".into()]), true),
        (Allowed::CommonNames(vec!["b".into()]), false),
        (Allowed::Hosts(vec!["elsewhere".into(), "localhost".into()]), true),
        (Allowed::Hosts(vec!["elsewhere".into()]), false),
    ] {
        let (server, address) =
            listen(&Settings { allowed: allowed.clone(), ..settings.clone() }, false);
        let (stream, heard) = handshake(&server, &address, &settings).await;
        assert_eq!(heard.is_ok(), enters, "{allowed:?}");
        if let Err(refused) = stream {
            assert!(
                !enters && refused.error.ends_with("client certificate authentication failed"),
                "{allowed:?} {refused}"
            );
            assert_eq!(heard, Err("remote error: tls: bad certificate".into()));
        }
        // A member that dials a peer applies the same check.
        let (server, address) = listen(&settings, false);
        let (_, heard) =
            handshake(&server, &address, &Settings { allowed, ..settings.clone() }).await;
        assert_eq!(heard.is_ok(), enters);
    }
}

#[tokio::test]
async fn a_revocation_list_counts_as_soon_as_it_is_written() {
    let authority = Authority::new();
    let serial = SerialNumber::from(vec![0x9a, 2, 3]);
    let settings = authority
        .settings(authority.sign("a", |params| params.serial_number = Some(serial.clone())));
    let list = |revoked: Vec<SerialNumber>| {
        let now = OffsetDateTime::now_utc();
        let entry = |serial_number| RevokedCertParams {
            serial_number,
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: now,
            next_update: now + Duration::days(1),
            crl_number: SerialNumber::from(vec![1]),
            issuing_distribution_point: None,
            revoked_certs: revoked.into_iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&authority.issuer).expect("a list")
    };
    let path = authority.write("crl", list(vec![]).der());
    let (server, address) = listen(&Settings { revoked: Some(path), ..settings.clone() }, false);
    assert!(handshake(&server, &address, &settings).await.0.is_ok());
    for content in [
        list(vec![serial.clone()]).der().to_vec(),
        list(vec![serial.clone()]).pem().expect("PEM").into_bytes(),
    ] {
        authority.write("crl", &content);
        let refused = handshake(&server, &address, &settings).await.0.expect_err("it is revoked");
        assert!(refused.error.ends_with("certificate revoked"), "{refused}");
        authority.write("crl", list(vec![]).der());
        assert!(handshake(&server, &address, &settings).await.0.is_ok());
    }
}

/// What `openssl req -x509` makes, used on both sides with itself as the CA file.
#[tokio::test]
async fn a_self_signed_certificate_is_trusted_where_it_is_named() {
    let directory = tempfile::tempdir().expect("a directory");
    let pair = generate(directory.path(), &["127.0.0.1".into()], 1).expect("a pair");
    assert_eq!(generate(directory.path(), &[], 1).expect("it is there"), pair);
    let settings = Settings { pair: Some(pair.clone()), ..Settings::default() };
    let (server, address) = listen(&settings, false);
    let trusting = |trusted_ca: Option<&Path>| Settings {
        trusted_ca: trusted_ca.map(Path::to_owned),
        ..Settings::default()
    };
    let (stream, heard) = handshake(&server, &address, &trusting(Some(&pair.certificate))).await;
    assert_eq!(heard.as_deref(), Ok("hello"));
    assert!(stream.expect("no client certificate is requested").remote().certificate.is_none());
    let (_, heard) = handshake(&server, &address, &trusting(None)).await;
    assert_eq!(
        heard,
        Err("tls: failed to verify certificate: x509: certificate signed by unknown authority"
            .into())
    );
    let anybody = Settings { insecure_skip_verify: true, ..Settings::default() };
    assert_eq!(handshake(&server, &address, &anybody).await.1.as_deref(), Ok("hello"));
}

/// rustls treats every certificate in a CA file as a CA.
#[tokio::test]
async fn a_trusted_leaf_certificate_cannot_sign_others() {
    let authority = Authority::new();
    let member = authority.sign("member", |_| {});
    // A client whose own certificate is in the CA file signs one in another name.
    let (mut own, key) = (CertificateParams::default(), KeyPair::generate().expect("a key"));
    own.distinguished_name.push(DnType::CommonName, "alice");
    own.is_ca = IsCa::ExplicitNoCa;
    let alice = CertifiedIssuer::self_signed(own, key).expect("a certificate");
    let (mut forged, key) = (CertificateParams::default(), KeyPair::generate().expect("a key"));
    forged.distinguished_name.push(DnType::CommonName, "root");
    let forged = forged.signed_by(&key, &alice).expect("a certificate");
    let write = |name: &str, text: String| authority.write(name, text.as_bytes());
    let ca = write("both.pem", [authority.issuer.pem(), alice.pem()].concat());
    let settings = Settings { trusted_ca: Some(ca), ..authority.settings(member) };
    let (server, address) = listen(&settings, false);
    let files = |certificate: String, key: &KeyPair| PairFiles {
        certificate: write("shown.pem", certificate),
        key: write("shown.key", key.serialize_pem()),
    };
    let alices =
        Settings { client_pair: Some(files(alice.pem(), alice.key())), ..settings.clone() };
    assert_eq!(
        handshake(&server, &address, &alices).await.1.as_deref(),
        Ok("hello"),
        "the file names her certificate"
    );
    let forgers = Settings { client_pair: Some(files(forged.pem(), &key)), ..settings };
    let refused = handshake(&server, &address, &forgers).await.0.expect_err("she is no CA");
    assert!(refused.error.ends_with("certificate signed by unknown authority"), "{refused}");
}

#[tokio::test]
async fn renewed_files_count_from_the_next_connection_on() {
    let (authority, next) = (Authority::new(), Authority::new());
    let settings = authority.settings(authority.sign("a", |_| {}));
    let (server, address) = listen(&settings, false);
    assert!(handshake(&server, &address, &settings).await.0.is_ok());

    // The new CA is added beside the old one, then the pair is replaced in place.
    let both = [authority.issuer.pem(), next.issuer.pem()].concat();
    authority.write("ca.pem", both.as_bytes());
    let renewed = next.sign("b", |_| {});
    let of_next = Settings { pair: Some(renewed.clone()), ..settings.clone() };
    let (stream, _) = handshake(&server, &address, &of_next).await;
    assert_eq!(
        stream
            .expect("its CA is trusted now")
            .remote()
            .certificate
            .as_ref()
            .expect("a certificate")
            .common_name,
        "b"
    );
    // A half-replaced pair is ignored: the old one is presented until both files match.
    let shown = settings.pair.clone().expect("it has one");
    std::fs::copy(&renewed.certificate, &shown.certificate).expect("it copies");
    let trusts_next = Settings { trusted_ca: Some(next.bundle()), ..of_next.clone() };
    assert!(handshake(&server, &address, &of_next).await.1.is_ok());
    assert!(
        handshake(&server, &address, &trusts_next).await.1.is_err(),
        "the server shows the old certificate"
    );
    std::fs::copy(&renewed.key, &shown.key).expect("it copies");
    assert!(handshake(&server, &address, &trusts_next).await.1.is_ok());
}

#[tokio::test]
async fn a_port_distinguishes_plaintext_from_tls() {
    let authority = Authority::new();
    let settings = Settings { pair: Some(authority.sign("a", |_| {})), ..Settings::default() };
    let client = Settings { trusted_ca: Some(authority.bundle()), ..Settings::default() };
    let (server, address) = listen(&settings, true);
    assert_eq!(handshake(&server, &address, &client).await.1.as_deref(), Ok("hello"));
    let mut plain = tokio::net::TcpStream::connect(&address).await.expect("it listens");
    plain.write_all(b"PRI").await.expect("it is open");
    let mut stream = server.accept().await.open().await.expect("plain ones are welcome");
    let mut read = [0; 3];
    stream.read_exact(&mut read).await.expect("what was looked at is still there");
    assert_eq!((&read, stream.is_tls()), (b"PRI", false));

    let (server, address) = listen(&settings, false);
    let mut plain = tokio::net::TcpStream::connect(&address).await.expect("it listens");
    plain.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("it is open");
    let refused = server.accept().await.open().await.expect_err("it isn't TLS");
    assert_eq!(
        (refused.error.as_str(), refused.hung_up),
        ("tls: first record does not look like a TLS handshake", false)
    );
    assert_eq!(plain.read(&mut [0; 8]).await.unwrap_or(0), 0, "not a byte comes back");

    // The other way round.
    let open = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let urls = [format!("https://{}", open.local_addr().expect("it is bound"))];
    let answering = async {
        let (mut stream, _) = open.accept().await.expect("a connection");
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.expect("it is open");
        stream.shutdown().await
    };
    let dialer = dialer(&client);
    let (_, dialled) = tokio::join!(answering, dialer.dial(&urls));
    assert_eq!(
        dialled.expect_err("it isn't TLS").to_string(),
        "tls: first record does not look like a TLS handshake"
    );
}

/// As with `--discovery-srv`, where all members may have a certificate for their domain.
#[tokio::test]
async fn a_certificate_may_be_for_another_name_than_the_host() {
    let authority = Authority::new();
    let pair = authority.sign("domain", |params| {
        params.subject_alt_names = vec![SanType::DnsName("rusd.test".try_into().expect("a name"))]
    });
    let settings = authority.settings(pair);
    let (server, address) = listen(&settings, false);
    let urls = [format!("https://{address}")];
    for (name, gets_in) in [(None, false), (Some("other.test"), false), (Some("rusd.test"), true)] {
        let calling = dialer(&settings).with_server_name(name);
        let (called, _) =
            tokio::join!(calling.dial(&urls), async { server.accept().await.open().await.is_ok() });
        assert_eq!(called.is_ok(), gets_in, "{name:?}");
    }
}

#[tokio::test]
async fn clients_speak_tls_over_a_socket_file_and_members_do_not() {
    let authority = Authority::new();
    let settings = authority.settings(authority.sign("member", |_| ()));
    let url = format!("unixs://{}", authority.directory.path().join("localhost").display());
    let port = Port::bind(&Url::parse(&url).expect("a URL"), false).expect("it binds");
    let server = port
        .with_tls(Arc::new(Acceptor::new(&settings).expect("the settings are good")), true)
        .listen()
        .expect("a runtime");
    for (calling, secret) in [(dialer(&settings), false), (dialer(&settings).for_clients(), true)] {
        let urls = [url.clone()];
        let greeted = async {
            let mut stream = calling.dial(&urls).await.expect("it gets in");
            stream.write_all(b"x").await.expect("it is open");
            stream
        };
        let (called, met) = tokio::join!(greeted, async {
            server.accept().await.open().await.expect("it gets in")
        });
        assert_eq!((called.is_tls(), met.is_tls()), (secret, secret));
    }
}

#[tokio::test]
async fn members_come_from_where_their_certificate_says() {
    let authority = Authority::new();
    let settings = authority.settings(authority.sign("a", |_| {}));
    let elsewhere = authority.sign("b", |params| {
        params.subject_alt_names = vec![rcgen::SanType::IpAddress([10, 0, 0, 1].into())]
    });
    let (server, address) = listen(&Settings { check_addresses: true, ..settings.clone() }, false);
    assert!(handshake(&server, &address, &settings).await.0.is_ok());
    let (stream, _) =
        handshake(&server, &address, &Settings { client_pair: Some(elsewhere), ..settings }).await;
    let refused = stream.expect_err("it comes from 127.0.0.1");
    assert_eq!(refused.error, "x509: certificate is valid for 10.0.0.1, not 127.0.0.1");
    assert_eq!(refused.remote.certificate.expect("it was shown").common_name, "b");
}

/// A client with a certificate from the same CA must not be accepted as a peer.
#[tokio::test]
async fn a_clients_certificate_makes_no_member_of_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let write = |name: &str, certificate: String, key: &PrivateKey| {
        let files = PairFiles {
            certificate: directory.path().join(format!("{name}.crt")),
            key: directory.path().join(format!("{name}.key")),
        };
        std::fs::write(&files.certificate, certificate)
            .and_then(|()| std::fs::write(&files.key, key.pem()))
            .expect("it writes");
        files
    };
    let key = PrivateKey::new().expect("a key");
    let ca = write("ca", tls::CertificateAuthority::create(&key, 2).expect("a CA"), &key);
    let authority = tls::CertificateAuthority::open(&ca).expect("it reads");
    let pair = |name: &str, hosts: &[&str]| {
        let (key, hosts) =
            (PrivateKey::new().expect("a key"), hosts.iter().map(ToString::to_string).collect());
        let owner = Subject { name: name.into(), hosts };
        let files = write(name, authority.issue(&owner, &key, 1).expect("a certificate"), &key);
        assert_eq!(
            Subject::of(&tls::Certificate::of_file(&files.certificate).expect("it reads")),
            owner
        );
        files
    };
    let (member, client) = (pair("member", &["127.0.0.1"]), pair("client", &[]));
    let settings = Settings {
        pair: Some(member),
        trusted_ca: Some(ca.certificate),
        client_cert_auth: true,
        ..Settings::default()
    };
    let as_client = Settings { client_pair: Some(client), ..settings.clone() };
    for (check_addresses, gets_in) in [(false, true), (true, false)] {
        let (server, address) = listen(&Settings { check_addresses, ..settings.clone() }, false);
        assert!(handshake(&server, &address, &settings).await.0.is_ok());
        assert_eq!(
            handshake(&server, &address, &as_client).await.0.is_ok(),
            gets_in,
            "at the port of members: {check_addresses}"
        );
    }
}

/// Certificates with each key type, presented by both sides. `tests/rules` has the results of Go's
/// TLS for two such members.
#[tokio::test]
async fn members_with_any_key_type_connect_as_in_go() {
    let read = |path: &str| {
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path))
            .expect("it reads")
    };
    let answers: Vec<serde_json::Value> =
        serde_json::from_str(&read("tests/rules/certificates-handshakes.json"))
            .expect("it is JSON");
    let (authority, documented) = (Authority::new(), read("docs/security.md"));
    for answer in answers {
        let file = |name: &str| {
            authority.write(name, answer["value"][name].as_str().expect("a text").as_bytes())
        };
        let (certificate, key) = (file("certificate"), file("key"));
        let is_12 = answer["value"]["version"] == 12;
        let settings = Settings {
            pair: Some(PairFiles { certificate: certificate.clone(), key }),
            trusted_ca: Some(certificate),
            versions: Versions { tls12: is_12, tls13: !is_12 },
            ..Settings::default()
        };
        let name = answer["sample"].as_str().expect("a name");
        if documented.contains(&format!("`{name}`")) {
            assert!(
                Acceptor::new(&settings).is_err(),
                "docs/security.md says that {name} is refused"
            );
            continue;
        }
        let (server, address) = listen(&settings, false);
        let (stream, heard) = handshake(&server, &address, &settings).await;
        let ours = (stream.is_ok(), heard.as_deref() == Ok("hello"));
        let goes = answer["error"].is_null();
        assert_eq!(ours, (goes, goes), "{name} {heard:?}");
    }
}

/// An unreadable CRL could revoke any certificate, so all clients are rejected until it is
/// readable. As in etcd, the member keeps running.
#[tokio::test]
async fn a_broken_crl_rejects_all_clients_until_it_is_fixed() {
    let authority = Authority::new();
    let path = authority.write("crl", b"no list");
    let settings =
        Settings { revoked: Some(path.clone()), ..authority.settings(authority.sign("a", |_| {})) };
    let client = Settings { revoked: None, ..settings.clone() };
    let (server, address) = listen(&settings, false);
    assert!(handshake(&server, &address, &client).await.0.is_err());
    std::fs::remove_file(&path).expect("it is there");
    assert!(handshake(&server, &address, &client).await.0.is_err());
    // An empty CRL. Its signature isn't checked.
    authority.write("crl", b"0\x150\x130\x000\x00\x17\x0d260101000000Z");
    assert!(handshake(&server, &address, &client).await.0.is_ok());
}

#[tokio::test]
async fn configuration_errors_are_reported_at_startup() {
    let authority = Authority::new();
    let (one, other) = (authority.sign("a", |_| {}), authority.sign("b", |_| {}));
    let refusal = |settings: Settings| Acceptor::new(&settings).expect_err("a mistake").to_string();
    let with = |certificate: &Path, key: &Path| Settings {
        pair: Some(PairFiles { certificate: certificate.into(), key: key.into() }),
        ..Settings::default()
    };
    assert!(
        refusal(with(&one.certificate, &other.key))
            .starts_with("tls: private key does not match public key")
    );
    assert!(
        refusal(with(Path::new("/nowhere"), &one.key))
            .starts_with("open /nowhere: no such file or directory")
    );
    assert!(
        refusal(with(&one.key, &one.key))
            .contains("did find a private key; PEM inputs may have been switched")
    );
    assert!(
        refusal(with(&one.certificate, &one.certificate))
            .starts_with("tls: found a certificate rather than a key")
    );
    let locked = authority.write(
        "locked",
        b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAA=\n-----END ENCRYPTED PRIVATE KEY-----\n",
    );
    assert!(refusal(with(&one.certificate, &locked)).contains("has a passphrase"));
    assert!(
        refusal(Settings { client_cert_auth: true, ..with(&one.certificate, &one.key) })
            .contains("--trusted-ca-file")
    );
    assert!(refusal(Settings::default()).starts_with("KeyFile and CertFile must both be present"));
}
