//! Request summaries for the slow request log: the first key, never a value. Auth commands are
//! logged by kind only.

use crate::command::proposal::Command;

/// Keys are truncated to this length.
const MAX_LOGGED_KEY_BYTES: usize = 200;

/// Describes a command in etcd's format.
pub fn request(command: &Command) -> String {
    match command {
        Command::Put(put) => {
            format!("put:<key:{} value_size:{}>", quoted(&put.key), put.value.len())
        }
        Command::DeleteRange(delete) => format!(
            "delete_range:<key:{} range_end:{}>",
            quoted(&delete.key),
            quoted(&delete.range_end)
        ),
        Command::Txn(txn) => {
            let first = txn
                .compare
                .first()
                .map_or_else(String::new, |compare| format!("first_key:{} ", quoted(&compare.key)));
            format!(
                "txn:<{first}compares:{} success:{} failure:{}>",
                txn.compare.len(),
                txn.success.len(),
                txn.failure.len()
            )
        }
        Command::Compact(compact) => format!("compaction:<revision:{}>", compact.revision),
        Command::LeaseGrant(grant) => {
            format!("lease_grant:<ttl:{}-second id:{:016x}>", grant.ttl_secs, grant.id)
        }
        Command::LeaseRevoke(revoke) => format!("lease_revoke:<id:{:016x}>", revoke.id),
        _ => String::new(),
    }
}

/// Quotes a key as etcd's log does, truncating a long one.
pub fn quoted(key: &[u8]) -> String {
    let shown = &key[..key.len().min(MAX_LOGGED_KEY_BYTES)];
    format!("\"{}{}\"", shown.escape_ascii(), if shown.len() < key.len() { "..." } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Compare, Put, Txn};

    #[test]
    fn keys_are_logged_and_values_are_not() {
        let put = Put { key: "/a\n".into(), value: "secret".into(), ..Put::default() };
        assert_eq!(request(&Command::Put(put)), r#"put:<key:"/a\n" value_size:6>"#);
        let compare = vec![Compare { key: vec![b'k'; 1000].into(), ..Compare::default() }];
        let text = request(&Command::Txn(Txn { compare, ..Txn::default() }));
        assert!(
            text.starts_with("txn:<first_key:\"kkk")
                && text.ends_with("k...\" compares:1 success:0 failure:0>"),
            "{text}"
        );
        assert!(text.len() < 300);
    }
}
