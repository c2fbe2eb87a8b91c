//! Operating system errors in Go's spelling, for messages that must equal etcd's.

use std::io;

/// The errors for which musl has other words than Go and glibc. Scripts search logs for these.
const TEXTS: [(i32, &str); 16] = [
    (libc::EADDRINUSE, "address already in use"),
    (libc::EADDRNOTAVAIL, "cannot assign requested address"),
    (libc::EBUSY, "device or resource busy"),
    (libc::ECONNABORTED, "software caused connection abort"),
    (libc::EDQUOT, "disk quota exceeded"),
    (libc::EHOSTUNREACH, "no route to host"),
    (libc::EIO, "input/output error"),
    (libc::ELOOP, "too many levels of symbolic links"),
    (libc::EMFILE, "too many open files"),
    (libc::ENAMETOOLONG, "file name too long"),
    (libc::ENETUNREACH, "network is unreachable"),
    (libc::ENOMEM, "cannot allocate memory"),
    (libc::ENOTCONN, "transport endpoint is not connected"),
    (libc::EOPNOTSUPP, "operation not supported"),
    (libc::ETIMEDOUT, "connection timed out"),
    (libc::EXDEV, "invalid cross-device link"),
];

/// Formats an I/O error as Go does, for example `no such file or directory`.
pub fn os_error_text(error: &io::Error) -> String {
    if let Some((_, text)) = TEXTS.iter().find(|(code, _)| error.raw_os_error() == Some(*code)) {
        return (*text).into();
    }
    let text = error.to_string();
    let mut chars = text.split(" (os error ").next().unwrap_or_default().chars();
    chars.next().map_or_else(String::new, |first| first.to_lowercase().chain(chars).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn os_errors_match_go() {
        let text = |code| os_error_text(&io::Error::from_raw_os_error(code));
        assert_eq!(text(libc::ENOENT), "no such file or directory");
        assert_eq!(text(libc::EADDRINUSE), "address already in use");
    }

    #[test]
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    fn the_table_has_the_words_of_glibc() {
        for (code, text) in TEXTS {
            let glibc = io::Error::from_raw_os_error(code).to_string().to_lowercase();
            assert_eq!(glibc, format!("{text} (os error {code})"));
        }
    }
}
