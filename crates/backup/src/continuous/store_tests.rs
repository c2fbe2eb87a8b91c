//! The store client against scripted servers with the habits of hosted stores.

use super::bucket::{Bucket, Listed};
use super::envelope::ObjectSource;
use super::{Archive, ArchiveError};
use axum::extract::DefaultBodyLimit;
use bytes::Bytes;
use http::StatusCode;
use http::request::Parts;
use parking_lot::Mutex;
use rusd_config::{StoreAccess, StoreUrl};
use std::io::Write;
use std::sync::Arc;

const KEYS: &str = "AWS_ACCESS_KEY_ID=testkey\nAWS_SECRET_ACCESS_KEY=testsecret";
const BEGUN: &str = "<Result><UploadId>1</UploadId></Result>";
const COMPLETED: &str = "<Result><ETag>1</ETag></Result>";

/// Runs `work` against a server that gives these responses in turn, and returns the requests.
fn serve(
    scheme: &str,
    credentials: &str,
    responses: &[(u16, &'static str)],
    work: impl FnOnce(&Bucket),
) -> Vec<(Parts, Bytes)> {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = requests.clone();
    let script = responses.to_vec();
    let respond = move |head: Parts, body: Bytes| async move {
        let mut seen = seen.lock();
        let (status, text) = script.get(seen.len()).copied().unwrap_or((403, "unexpected"));
        seen.push((head, body));
        let headers = [
            ("etag", "1"),
            ("content-range", "bytes 0-0/1"),
            ("location", "/moved"),
            ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT"),
        ];
        (StatusCode::from_u16(status).expect("a status"), headers, text)
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
    let server = format!("http://{}", listener.local_addr().expect("an address"));
    let router = axum::Router::new().fallback(respond).layer(DefaultBodyLimit::disable());
    runtime.spawn(axum::serve(listener, router).into_future());
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, credentials.replace("SERVER", &server)).expect("written");
    let access = StoreAccess {
        url: StoreUrl::parse(&format!("{scheme}://b?endpoint={server}")).expect("a URL"),
        key_file: None,
        plaintext: true,
        credentials_file: Some(file.path().into()),
        instance_role: false,
    };
    let mut archive = Archive::open(&access, Arc::default(), Default::default()).expect("valid");
    archive.fail_fast();
    work(&archive.bucket);
    let requests = std::mem::take(&mut *requests.lock());
    assert_eq!(requests.len(), responses.len());
    requests
}

fn upload(bucket: &Bucket, bytes: usize) -> Result<u64, ArchiveError> {
    let mut upload = bucket.upload("object");
    upload.write_all(&vec![b'x'; bytes]).expect("all parts are accepted");
    upload.finish()
}

/// For each put, whether it has a checksum and whether it is conditional.
fn safeguards(requests: &[(Parts, Bytes)]) -> Vec<[bool; 2]> {
    let puts = requests.iter().filter(|(head, _)| head.method == "PUT");
    let names = ["x-amz-checksum-sha256", "if-none-match"];
    puts.map(|(head, _)| names.map(|name| head.headers.contains_key(name))).collect()
}

#[test]
fn a_put_whose_response_was_lost_does_not_overwrite() {
    for refusal in [403, 412] {
        let requests = serve("s3", KEYS, &[(504, ""), (refusal, ""), (206, "x")], |bucket| {
            upload(bucket, 1).expect("the first attempt has stored it");
        });
        assert_eq!(safeguards(&requests), [[true, true]; 2]);
    }
}

#[test]
fn a_put_fails_unless_its_object_is_stored() {
    for responses in [&[(412, ""), (404, "")][..], &[(412, ""), (206, "x")], &[(503, ""); 4]] {
        serve("s3", KEYS, responses, |bucket| assert!(upload(bucket, 2).is_err()));
    }
}

#[test]
fn a_server_without_checksums_or_conditions_gets_plain_puts() {
    let responses = [501, 404, 400, 404, 501, 404, 200, 200].map(|status| (status, ""));
    let requests = serve("s3", KEYS, &responses, |bucket| {
        upload(bucket, 1).and_then(|_| upload(bucket, 1)).expect("uploaded");
    });
    let expected = [[true, true], [true, false], [false, true], [false; 2], [false; 2]];
    assert_eq!(safeguards(&requests), expected);
}

#[test]
fn only_the_throttled_part_is_sent_again() {
    let responses =
        [&[(200, BEGUN), (200, "")][..], &[(503, ""); 5], &[(200, ""), (200, COMPLETED)]];
    let requests = serve("s3", KEYS, &responses.concat(), |bucket| {
        upload(bucket, (8 << 20) + 1).expect("uploaded");
    });
    let sizes: Vec<_> = requests[1..8].iter().map(|(_, body)| body.len()).collect();
    assert_eq!(sizes, [8 << 20, 1, 1, 1, 1, 1, 1]);
    assert_eq!(safeguards(&requests), [[true, false]; 7]);
}

#[test]
fn a_download_outlasts_throttling_and_follows_a_redirect() {
    let responses = [503, 429, 500, 502, 503, 307, 206].map(|status| (status, "x"));
    let requests = serve("s3", KEYS, &responses, |bucket| {
        let object = Listed { name: "object".into(), bytes: 1, modified_ms: 0 };
        let mut download = bucket.download(vec![object], 1);
        download.next_object().expect("an object");
        assert_eq!(download.next_piece().expect("downloaded"), Some("x".into()));
    });
    assert_eq!(requests[6].0.uri, "/moved");
}

#[test]
fn an_external_account_exchanges_its_token_once() {
    let account = r#"{"type": "external_account", "audience": "pool", "subject_token_type": "jwt",
        "token_url": "SERVER/sts", "service_account_impersonation_url": "SERVER/iam",
        "credential_source": {"url": "SERVER/own", "format": {"subject_token_field_name": "t"}}}"#;
    let bodies = [r#"{"t":"1"}"#, r#"{"access_token":"2"}"#, r#"{"accessToken":"3"}"#, "", ""];
    let requests = serve("gs", account, &bodies.map(|body| (200, body)), |bucket| {
        upload(bucket, 1).and_then(|_| upload(bucket, 1)).expect("uploaded");
    });
    assert!(requests[1].1.ends_with(b"&subject_token=1"));
    let logins: Vec<_> =
        requests[2..].iter().map(|(head, _)| &head.headers["authorization"]).collect();
    assert_eq!(logins, ["Bearer 2", "Bearer 3", "Bearer 3"]);
}
