//! File type detection for bad backups: compressed, truncated, or a server's login page. An
//! operator who saw only "missing hash" would skip the hash check and try to restore garbage.

use rusd_config::text::os_error_text;
use rusd_etcdfiles::bolt::DIGEST_BYTES;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// Why a file is not a backup. The message includes the remedy.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum InvalidBackup {
    #[error("open {}: {}", path.display(), os_error_text(.error))]
    Open { path: PathBuf, error: io::Error },
    #[error("{} is compressed, archived or encrypted: `{}` unpacks it", path.display(), command.replace("FILE", &path.display().to_string()))]
    Packed { path: PathBuf, command: &'static str },
    #[error("{} {what}", path.display())]
    Other { path: PathBuf, what: &'static str },
    #[error(
        "{} is truncated: {found} of {expected} bytes. Copy it once more from where it was \
         saved; if it is gone from there, take an earlier backup", path.display()
    )]
    Short { path: PathBuf, expected: u64, found: u64 },
}

/// Magic numbers of other formats, with the command that unpacks each.
const ARCHIVE_SIGNATURES: [(&[u8], &str); 10] = [
    (&[0x1f, 0x8b], "gzip -dc <FILE >backup.db"),
    (&[0x28, 0xb5, 0x2f, 0xfd], "zstd -dc <FILE >backup.db"),
    (&[0xfd, b'7', b'z', b'X', b'Z', 0], "xz -dc <FILE >backup.db"),
    (b"BZh", "bzip2 -dc <FILE >backup.db"),
    (&[0x04, 0x22, 0x4d, 0x18], "lz4 -dc <FILE >backup.db"),
    (b"LZIP", "lzip -dc <FILE >backup.db"),
    (b"PK\x03\x04", "unzip -p FILE >backup.db"),
    (&[b'7', b'z', 0xbc, 0xaf, 0x27, 0x1c], "7z e -so FILE >backup.db"),
    (b"age-encryption.org/", "age --decrypt -o backup.db FILE"),
    (b"-----BEGIN PGP MESSAGE", "gpg --decrypt -o backup.db FILE"),
];

/// Offset of tar's magic, after the first file's name and attributes.
const TAR_MAGIC: std::ops::Range<usize> = 257..262;
/// Number of leading bytes needed to detect the file type.
const HEAD_BYTES: u64 = 512;

/// Rejects a file that is of another type or truncated.
///
/// # Errors
/// An [`InvalidBackup`]. Deeper corruption is left to the database reader.
pub fn check_file_type(path: &Path) -> Result<(), InvalidBackup> {
    let failed = |error| InvalidBackup::Open { path: path.into(), error };
    let file = File::open(path).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    let other = |what| Err(InvalidBackup::Other { path: path.into(), what });
    if metadata.is_dir() {
        return other("is a directory, and a backup is a file");
    }
    let mut head = Vec::new();
    file.take(HEAD_BYTES).read_to_end(&mut head).map_err(failed)?;
    if let Some((_, command)) = ARCHIVE_SIGNATURES.iter().find(|(magic, _)| head.starts_with(magic))
    {
        return Err(InvalidBackup::Packed { path: path.into(), command });
    }
    if head.get(TAR_MAGIC) == Some(&b"ustar"[..]) {
        return Err(InvalidBackup::Packed { path: path.into(), command: "tar -xf FILE" });
    }
    let text = head.trim_ascii_start().to_ascii_lowercase();
    match text.first() {
        None => return other("is empty: nothing was saved there. Take an earlier backup"),
        Some(b'<') => {
            return other(
                "is a web page, not a backup: the download server asked for a login, or had no \
                 such file",
            );
        }
        Some(b'{') => return other("is JSON, not a backup: `etcdctl snapshot save` writes one"),
        _ => {}
    }
    check_truncation(path, metadata.len())
}

/// Rejects a truncated database. The meta pages give the page count; only a digest may follow.
fn check_truncation(path: &Path, found: u64) -> Result<(), InvalidBackup> {
    let short = |expected| Err(InvalidBackup::Short { path: path.into(), expected, found });
    match Database::open(path, Lock::Shared) {
        Err(ReadError::Short { expected, .. }) => short(expected + DIGEST_BYTES as u64),
        Ok(database) => match found.saturating_sub(database.bytes()) {
            0 => Ok(()),
            // A database copied from a running etcd may have extra whole pages.
            rest if rest % 512 < DIGEST_BYTES as u64 && rest % 512 > 0 => {
                short(found - rest % 512 + DIGEST_BYTES as u64)
            }
            _ => Ok(()),
        },
        Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_file_types_are_identified() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("it");
        let tar = [&[b'x'; 257][..], b"ustar\0", &[0; 300]].concat();
        for (content, part) in [
            (&b""[..], "is empty"),
            (&[0x1f, 0x8b, 8, 0], "gzip -dc <"),
            (&[0x28, 0xb5, 0x2f, 0xfd, 4], "zstd -dc <"),
            (b"BZh91AY", "bzip2 -dc <"),
            (b"PK\x03\x04abc", "unzip -p "),
            (&tar, "tar -xf "),
            (b"<!DOCTYPE html><html>", "is a web page"),
            (b"\n<?xml version='1.0'?><Error>", "is a web page"),
            (b"{\"error\": 1}", "is JSON"),
        ] {
            std::fs::write(&path, content).expect("it writes");
            let message = check_file_type(&path).expect_err(part).to_string();
            assert!(
                message.contains(part) && message.contains(&path.display().to_string()),
                "{message}"
            );
        }
        assert!(
            check_file_type(directory.path())
                .expect_err("a directory")
                .to_string()
                .ends_with("a backup is a file")
        );
        assert!(
            check_file_type(&path.join("x")).expect_err("nothing").to_string().starts_with("open ")
        );
        std::fs::write(&path, [0; 4096]).expect("it writes");
        assert!(check_file_type(&path).is_ok(), "left to the database reader");
    }
}
