//! Detects the lock that etcd holds on its WAL segments: an open file description (OFD) write lock.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// Whether the lock is held.
pub fn is_held(file: &File) -> io::Result<bool> {
    let mut lock = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    // SAFETY: the descriptor is open as long as the file is, and the kernel only writes into the
    // struct that it gets.
    #[allow(unsafe_code)]
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_GETLK, &raw mut lock) };
    if result == -1 {
        Err(io::Error::last_os_error())
    } else {
        Ok(lock.l_type != libc::F_UNLCK as libc::c_short)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_of_another_open_file_is_seen() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let (ours, theirs) = (file.reopen().expect("open"), file.reopen().expect("open"));
        assert!(!is_held(&ours).expect("asked"));
        let lock = libc::flock {
            l_type: libc::F_WRLCK as libc::c_short,
            l_whence: 0,
            l_start: 0,
            l_len: 0,
            l_pid: 0,
        };
        // SAFETY: the descriptor is open, and the struct is only read.
        #[allow(unsafe_code)]
        let locked = unsafe { libc::fcntl(theirs.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) };
        assert_eq!(locked, 0);
        assert!(is_held(&ours).expect("asked"));
        drop(theirs);
        assert!(!is_held(&ours).expect("asked"));
    }
}
