//! A start that fails returns a typed error.

use super::{directory, put};
use rusd::{ErrorKind, Member, MemberBuilder};

async fn assert_fails(builder: MemberBuilder, kind: ErrorKind, text: &str) {
    let error = builder.start().await.expect_err(text);
    assert_eq!(error.kind(), kind, "{error}");
    assert!(error.to_string().contains(text), "{error}");
}

#[tokio::test]
async fn invalid_and_process_wide_settings_are_rejected() {
    let dir = directory();
    for (name, value, text) in [
        ("no-such-flag", "1", "no-such-flag"),
        ("election-timeout", "soon", "soon"),
        ("election-timeout", "100", "heartbeat-interval"),
        ("listen-client-urls", "", "listen-client-urls"),
        ("initial-cluster", "other=http://127.0.0.1:0", "default"),
        ("log-level", "debug", "whole process"),
        ("--enable-pprof", "true", "whole process"),
        ("experimental-memory-mlock", "true", "whole process"),
        ("name=a", "b", "not the name of a flag"),
    ] {
        assert_fails(Member::builder(dir.path()).flag(name, value), ErrorKind::Config, text).await;
    }
    assert_fails(Member::builder(""), ErrorKind::Config, "data directory").await;
}

#[tokio::test]
async fn a_second_member_gets_neither_the_port_nor_the_data() {
    let dir = directory();
    let member = Member::builder(dir.path().join("a")).start().await.expect("it starts");
    let same_port = Member::builder(dir.path().join("b")).listen_client_url(member.client_url());
    assert_fails(same_port, ErrorKind::Listen, "address already in use").await;
    assert_fails(Member::builder(member.data_dir()), ErrorKind::Locked, "is in use").await;
    put(member.client_url(), "a", "1").await;
    member.shutdown().await.expect("the first is unharmed");
}

#[tokio::test]
async fn an_unusable_directory_is_a_storage_error() {
    let dir = directory();
    let path = dir.path().join("plain-file");
    std::fs::write(&path, "text").expect("it is written");
    assert_fails(Member::builder(path), ErrorKind::Storage, "plain-file").await;
}
