//! Output of `etcdutl snapshot status` and `hashkv`, in each format.

use super::{Hash, Status};
use crate::exit::Outcome;
use crate::print::{Format, json, stdout, table};
use rusd_gocompat::format_size;
use serde::Serialize;

pub fn status(format: Format, status: &Status) -> Outcome {
    let Status { hash, revision, total_key, total_size, version } = status;
    let row = vec![
        format!("{hash:x}"),
        revision.to_string(),
        total_key.to_string(),
        format_size(*total_size),
        version.clone(),
    ];
    let fields = format!(
        "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {total_key}\n\"Size\" : \
             {total_size}\n\"Version\" : {version}\n"
    );
    print(
        format,
        status,
        &["hash", "revision", "total keys", "total size", "version"],
        row,
        &fields,
    )
}

pub fn hash(format: Format, found: &Hash) -> Outcome {
    let Hash { hash, hash_revision, compact_revision } = found;
    let row = vec![hash.to_string(), hash_revision.to_string(), compact_revision.to_string()];
    let fields = format!(
        "\"Hash\" : {hash}\n\"Hash revision\" : {hash_revision}\n\"Compact revision\" : \
         {compact_revision}\n"
    );
    print(format, found, &["hash", "hash revision", "compact revision"], row, &fields)
}

fn print(
    format: Format,
    found: &impl Serialize,
    header: &[&str],
    row: Vec<String>,
    fields: &str,
) -> Outcome {
    match format {
        Format::Simple => stdout(format!("{}\n", row.join(", ")).as_bytes()),
        Format::Fields => stdout(fields.as_bytes()),
        Format::Json => stdout(&[&json::text(found)[..], b"\n"].concat()),
        Format::Table => table(header, &[row]),
        Format::Protobuf => return format.unsupported(),
    }
    Ok(())
}
