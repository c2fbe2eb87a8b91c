//! Golden test: the exact bytes of a two-record database, and what the real etcdutl reports for it.

use crate::common::{database, example, run, save, tool};
use sha2::{Digest, Sha256};

#[test]
fn the_bytes_stay_the_same() {
    let written = database(&example());
    let at = |position: usize, length: usize| &written[position..position + length];
    assert_eq!(written.len(), 6 * 4096);
    // Checksums of the meta pages, and the elements of page 3 with their keys and values.
    assert_eq!(at(72, 8), 0x0c70_ed1e_7974_ce68u64.to_le_bytes());
    assert_eq!(at(4096 + 72, 8), 0x6961_4239_9a42_accbu64.to_le_bytes());
    assert_eq!(at(12288, 16), b"\x03\0\0\0\0\0\0\0\x02\0\x02\0\0\0\0\0");
    assert_eq!(at(12304, 16), b"\0\0\0\0\x20\0\0\0\x11\0\0\0\x10\0\0\0");
    assert_eq!(at(12320, 16), b"\0\0\0\0\x31\0\0\0\x12\0\0\0\x05\0\0\0");
    assert_eq!(
        at(12336, 33),
        b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0\x0a\x03foo\x10\x02\x18\x02\x20\x01\x2a\x03bar"
    );
    assert_eq!(at(12369, 23), b"\0\0\0\0\0\0\0\x03_\0\0\0\0\0\0\0\0t\x0a\x03foo");
    let digest = "2e064385f37423aec18b01e3926b618a39adc4059f56ab19685fdbd6cdde8892";
    let found: String = Sha256::digest(&written).iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(found, digest);
}

#[test]
fn etcdutl_reads_it() {
    let Some(etcdutl) = tool("etcdutl") else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("example.db");
    save(&path, &database(&example()));
    let path = path.to_str().expect("text");
    let status: serde_json::Value =
        serde_json::from_str(&run(&etcdutl, &["snapshot", "status", path, "-w", "json"]))
            .expect("JSON");
    let expected = serde_json::json!({"hash": 0xdd9a_adfcu32, "revision": 3, "totalKey": 0, "totalSize": 24576, "version": "3.7.0"});
    assert_eq!(status, expected);
    for (revision, hash) in [("2", 3_305_255_506u32), ("3", 2_489_925_301)] {
        let answer = run(&etcdutl, &["hashkv", path, "--rev", revision, "-w", "json"]);
        let answer: serde_json::Value = serde_json::from_str(&answer).expect("JSON");
        assert_eq!(answer["hash"], hash, "{answer}");
    }
}
