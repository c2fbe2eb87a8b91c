//! Generates the client API (etcd's services and rusd's extensions) from `proto/`. The protobuf
//! compiler is written in Rust, so `protoc` is not needed. Cargo runs this script in `crates/api`.

use std::error::Error;
use std::path::{Path, PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    // Without these lines Cargo reruns this script after any change in the repository.
    println!("cargo::rerun-if-changed=../../proto/etcd");
    for file in rusd_proto::client_api::EXTENSIONS {
        println!("cargo::rerun-if-changed=../../proto/{file}");
    }
    let out_dir = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    rusd_proto::client_api::generate(&out_dir, Path::new("../../proto"))
}
