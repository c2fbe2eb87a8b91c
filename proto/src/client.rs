//! Code generation for `rusd-client`: messages only. Responses also serialize to JSON as
//! in Go: `.proto` field names, zero values omitted, bytes in base64.

use prost_types::field_descriptor_proto::{Label, Type};
use std::error::Error;
use std::path::Path;

/// The fields that a header has in etcd 3.7.
const HEADER_FIELDS: i32 = 4;

/// Generates the messages into `out`.
pub fn generate(out: &Path, protos: &Path) -> Result<(), Box<dyn Error>> {
    let files = [
        "etcdserverpb/rpc.proto",
        "rusd/inspect.proto",
        "rusd/limits.proto",
        "rusd/repair.proto",
        "rusd/revisions.proto",
        "rusd/sites.proto",
    ];
    let set = protox::compile(files, [protos.join("etcd").as_path(), protos])?;
    let mut builder =
        tonic_prost_build::configure().out_dir(out).build_client(false).build_server(false);
    // Only etcd's responses are printed as JSON.
    for file in set.file.iter().filter(|file| !file.package().starts_with("rusd.")) {
        for message in file.message_type.iter().filter(|message| is_response(message.name())) {
            let path = format!(".{}.{}", file.package(), message.name());
            builder = builder.message_attribute(&path, "#[derive(serde::Serialize)]");
            for field in &message.field {
                let with = match (field.r#type(), field.label()) {
                    (Type::Bytes, Label::Repeated) => {
                        ", serialize_with = \"crate::serializers::each_base64\""
                    }
                    (Type::Bytes, _) => ", serialize_with = \"crate::serializers::base64\"",
                    _ => "",
                };
                let rule = format!(
                    "#[serde(rename = {:?}, skip_serializing_if = \
                     \"crate::serializers::is_zero\"{with})]",
                    field.name()
                );
                // etcdctl 3.7 doesn't know what later servers add to their headers,
                // and leaves it out.
                let is_later = message.name() == "ResponseHeader" && field.number() > HEADER_FIELDS;
                let rule = if is_later { "#[serde(skip)]".to_owned() } else { rule };
                builder = builder.field_attribute(format!("{path}.{}", field.name()), rule);
            }
        }
    }
    builder.compile_fds(set)?;
    Ok(())
}

/// Whether a message is a response or part of one. `ResponseOp` is a oneof and has a custom
/// serializer.
fn is_response(name: &str) -> bool {
    name.ends_with("Response")
        || [
            "ResponseHeader",
            "KeyValue",
            "Event",
            "Member",
            "AlarmMember",
            "DowngradeInfo",
            "Permission",
            "LeaseStatus",
        ]
        .contains(&name)
}
