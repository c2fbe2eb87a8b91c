//! Operating system errors in Go's spelling, for messages that must equal etcd's.

/// Formats an I/O error as Go does, for example `no such file or directory`.
pub fn os_error_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error ").next().unwrap_or_default();
    let mut chars = text.chars();
    chars.next().map_or_else(String::new, |first| first.to_lowercase().chain(chars).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn os_errors_match_go() {
        assert_eq!(
            os_error_text(&std::io::Error::from_raw_os_error(libc::ENOENT)),
            "no such file or directory"
        );
        assert_eq!(
            os_error_text(&std::io::Error::from_raw_os_error(libc::EADDRINUSE)),
            "address already in use"
        );
    }
}
