//! `az://`, against Azure's emulator.

use super::put;
use super::store::{Store, request};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::Process;
use rusd_testkit::values::incompressible;
use rusd_testkit::{eventually, find_tool, ports, skipped};
use std::process::Command;

const SECRET: &[u8] = b"testsecret123";

/// A shared access signature for all blobs of the account.
fn sas_token() -> String {
    let signed = b"testaccount\nrwdlc\nb\nsco\n\n2099-01-01\n\n\n2019-12-12\n";
    let signature = STANDARD.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), signed));
    let signature = utf8_percent_encode(&signature, NON_ALPHANUMERIC);
    format!("sv=2019-12-12&ss=b&srt=sco&sp=rwdlc&se=2099-01-01&sig={signature}")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_base_of_several_blocks_is_uploaded_with_a_key_and_restored_with_a_token() {
    let Some(azurite) = find_tool("azurite-blob") else {
        return skipped("backups to Azure", "Azurite is missing; tools/azurite.sh installs it");
    };
    let mut store = Store::local();
    let port = ports::free();
    let key = STANDARD.encode(SECRET);
    let mut command = Command::new(azurite);
    command.env("AZURITE_ACCOUNTS", format!("testaccount:{key}")).current_dir(store.path(""));
    command.args(["--disableTelemetry", "--inMemoryPersistence", "--blobHost", "127.0.0.1"]);
    command.args(["--blobPort", &port.to_string()]);
    let _azurite = Process::spawn(command, &store.path("azurite.log"));
    let container = format!("/testaccount/box?restype=container&{}", sas_token());
    eventually("a container", || async {
        request("PUT", port, &container).await.filter(|response| response.contains(" 201 "))
    })
    .await;
    store.url = format!("az://box/path?endpoint=http://127.0.0.1:{port}/testaccount");
    let log_in = |secret: String| {
        let text = format!("AZURE_STORAGE_ACCOUNT_NAME=testaccount\nAZURE_STORAGE_{secret}");
        std::fs::write(store.path("credentials"), text).expect("written");
    };
    log_in(format!("ACCOUNT_KEY={key}"));

    let mut cluster = Cluster::running(1, &[]).await;
    let value = incompressible(0, 1_000_000);
    for number in 0..9 {
        put(&cluster, &number.to_string(), &value[..]).await;
    }
    cluster.kill(0);
    cluster.members[0].flags.extend(store.flags());
    cluster.start(0);
    cluster.members[0].process().wait_line("uploaded a base backup").await;
    store.wait_uploaded(1, put(&cluster, "9", &value[..]).await).await;
    cluster.kill(0);
    std::fs::remove_dir_all(&cluster.members[0].data_dir).expect("removed");

    log_in(format!("SAS_TOKEN={}", sas_token()));
    let restored = store.restore(&cluster, 0, &[]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    cluster.start(0);
    cluster.wait_ready(0).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    for number in 0..10 {
        let found = client.get(number.to_string()).await.expect("a response");
        assert!(found.as_deref() == Some(value.as_bytes()), "key {number}");
    }
}
