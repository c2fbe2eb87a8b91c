//! The checked-in generated code matches the `.proto` files. `RUSD_REWRITE=1` regenerates it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

const REMEDY: &str = "run `RUSD_REWRITE=1 cargo test -p rusd-proto`";

#[test]
fn generated_files_are_up_to_date() {
    let protos = Path::new(env!("CARGO_MANIFEST_DIR"));
    for (name, generate) in rusd_proto::CHECKED_IN {
        let directory = protos.join("..").join(name);
        if std::env::var_os("RUSD_REWRITE").is_some() {
            let _ = fs::remove_dir_all(&directory);
            fs::create_dir_all(&directory).expect("a directory");
            generate(&directory, protos).expect("valid .proto files");
        }
        let fresh = tempfile::tempdir().expect("a directory");
        generate(fresh.path(), protos).expect("valid .proto files");
        assert!(files(&directory) == files(fresh.path()), "{name} is out of date: {REMEDY}");
    }
}

fn files(directory: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let entries =
        fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry"));
    entries.map(|entry| (entry.file_name(), fs::read(entry.path()).expect("a file"))).collect()
}
