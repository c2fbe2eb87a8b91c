//! Code generation for the client API: etcd's services and rusd's extensions.

use prost::Message as _;
use std::error::Error;
use std::path::Path;

/// The `.proto` files of rusd's own client services.
const EXTENSIONS: [&str; 5] = [
    "rusd/inspect.proto",
    "rusd/limits.proto",
    "rusd/repair.proto",
    "rusd/revisions.proto",
    "rusd/sites.proto",
];

/// Generates the messages, the services and their descriptors into `out`.
pub fn generate(out: &Path, protos: &Path) -> Result<(), Box<dyn Error>> {
    let etcd_files = [
        "etcdserverpb/rpc.proto",
        "v3lockpb/v3lock.proto",
        "v3electionpb/v3election.proto",
        "health/health.proto",
    ];
    let files = etcd_files.into_iter().chain(EXTENSIONS);
    let mut set: prost_types::FileDescriptorSet =
        protox::compile(files, [protos.join("etcd").as_path(), protos])?;
    std::fs::write(out.join("etcd.descriptors.bin"), set.encode_to_vec())?;
    // Nested transactions decode into a depth-limited type. The descriptors for reflection, written
    // above, stay identical to etcd's.
    let nested = (".etcdserverpb.NestedTxn", "crate::NestedTxn");
    for file in set.file.iter_mut().filter(|file| file.package() == "etcdserverpb") {
        for field in file
            .message_type
            .iter_mut()
            .flat_map(|message| &mut message.field)
            .filter(|field| field.name() == "request_txn")
        {
            field.type_name = Some(nested.0.into());
        }
        let txn = file.message_type.iter().find(|message| message.name() == "TxnRequest").cloned();
        file.message_type.extend(
            txn.map(|txn| prost_types::DescriptorProto { name: Some("NestedTxn".into()), ..txn }),
        );
    }
    let builder = tonic_prost_build::configure()
        .out_dir(out)
        .bytes(".")
        .build_client(true)
        .codec_path("crate::Codec");
    builder.extern_path(nested.0, nested.1).compile_fds(set)?;
    Ok(())
}
