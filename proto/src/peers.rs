//! Code generation for the peer protocol.

use prost::Message as _;
use std::error::Error;
use std::path::Path;

/// Generates the messages, the service and its descriptors into `out`.
pub fn generate(out: &Path, protos: &Path) -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(["rusd/peer.proto"], [protos])?;
    std::fs::write(out.join("peer_descriptor.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure()
        .out_dir(out)
        .bytes(".")
        .codec_path("crate::checksum::SealedCodec")
        .extern_path(".rusd.command", "::rusd_storage::command")
        .extern_path(".rusd.state", "::rusd_storage::command::state")
        .compile_fds(descriptors)?;
    Ok(())
}
