//! Finds out which process has a lock or a port, by what Linux tells in `/proc`. To try a lock
//! would take it for a moment, and a member that starts just then would end.

use std::fmt;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A process of this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// Its number; 0 if it can't be seen from here.
    pub pid: u32,
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match fs::read_to_string(self.file("comm")) {
            Ok(name) => write!(f, "process {} ({})", self.pid, name.trim_end()),
            Err(_) if self.pid == 0 => write!(f, "a process in another container"),
            Err(_) => write!(f, "process {}", self.pid),
        }
    }
}

impl Process {
    fn file(&self, name: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/{name}", self.pid))
    }

    /// Its arguments without the program's name; `None` if only its owner may see them.
    pub fn arguments(&self) -> Option<Vec<String>> {
        let words = fs::read(self.file("cmdline")).ok().filter(|words| !words.is_empty())?;
        Some(texts(&words).skip(1).collect())
    }

    /// The variables with which it was started, as far as they may be seen.
    pub fn environment(&self) -> Vec<(String, String)> {
        let words = fs::read(self.file("environ")).unwrap_or_default();
        texts(&words).filter_map(|pair| pair.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))).collect()
    }

    /// Its working directory.
    pub fn directory(&self) -> PathBuf {
        self.file("cwd")
    }

    /// Whether it has this file or socket open, as far as that may be seen.
    fn has_open(&self, link: &Path) -> bool {
        let files = fs::read_dir(self.file("fd")).into_iter().flatten().flatten();
        files.into_iter().any(|file| fs::read_link(file.path()).is_ok_and(|to| to == link))
    }

    /// How many files it may open.
    pub fn open_files_max(&self) -> Option<u64> {
        let limits = fs::read_to_string(self.file("limits")).ok()?;
        let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
        line.split_whitespace().next()?.parse().ok()
    }
}

fn texts(words: &[u8]) -> impl Iterator<Item = String> {
    let words = words.strip_suffix(&[0]).unwrap_or(words);
    words.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned())
}

/// Returns who has locked a file.
pub fn who_locks(path: &Path) -> Option<Process> {
    let (file, path) = (fs::metadata(path).ok()?, path.canonicalize().ok()?);
    let locks = fs::read_to_string("/proc/locks").ok()?;
    let device = (libc::major(file.dev()), libc::minor(file.dev()));
    // Some file systems tell programs another device than the system's list has.
    let mut found = locks_of(&locks, file.ino()).map(|(pid, on)| (Process { pid }, on == device));
    found.find(|(process, is_same)| *is_same || process.has_open(&path)).map(|(process, _)| process)
}

/// Finds the locks of an inode in the system's list, each with its process and device:
/// `1: FLOCK  ADVISORY  WRITE 1234 fe:00:131076 0 EOF`.
fn locks_of(locks: &str, inode: u64) -> impl Iterator<Item = (u32, (u32, u32))> {
    locks.lines().filter(|line| !line.contains("->")).filter_map(move |line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (pid, place) = (words.get(4)?, words.get(5)?);
        let place: Vec<&str> = place.split(':').collect();
        let [major, minor, of] = place[..] else { return None };
        let hexadecimal = |text| u32::from_str_radix(text, 16).ok();
        let device = (hexadecimal(major)?, hexadecimal(minor)?);
        // A number below zero stands for a process that isn't visible from here.
        (of.parse() == Ok(inode)).then(|| (pid.parse().unwrap_or(0), device))
    })
}

/// Returns who listens at a port, as far as that may be seen.
pub fn who_listens(at: SocketAddr) -> Option<Process> {
    let lists = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let socket = lists.iter().find_map(|list| listener(list, at))?;
    let link = PathBuf::from(format!("socket:[{socket}]"));
    let processes = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut processes = processes.map(|pid| Process { pid });
    processes.find(|process| process.has_open(&link))
}

/// Finds the socket that listens at a port: `0: 0100007F:1F90 00000000:0000 0A 00000000:00000000
/// 00:00000000 00000000 0 0 INODE ...`.
fn listener(list: &str, at: SocketAddr) -> Option<u64> {
    list.lines().skip(1).find_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (address, port) = words.get(1)?.split_once(':')?;
        let (address, port) = (ip(address)?, u16::from_str_radix(port, 16).ok()?);
        let (address, wanted) = (address.to_canonical(), at.ip().to_canonical());
        let is_it = port == at.port() && (address == wanted || address.is_unspecified() || wanted.is_unspecified());
        (is_it && words.get(3) == Some(&"0A")).then(|| words.get(9)?.parse().ok())?
    })
}

/// Reads an address that is written as numbers of 32 bits, each in the byte order of this machine.
fn ip(text: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for at in (0..text.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(text.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(bytes) => Some(bytes.into()),
        Err(_) => <[u8; 16]>::try_from(&bytes[..]).ok().map(IpAddr::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_lock_is_found_by_its_file() {
        let locks = "1: POSIX  ADVISORY  WRITE 7 fe:00:12 0 EOF\n1: -> FLOCK ADVISORY WRITE 8 fe:00:13 0 EOF\n\
                     2: FLOCK  ADVISORY  WRITE 9 fe:00:13 0 EOF\n3: FLOCK  ADVISORY  WRITE -1 fe:0a:14 0 EOF\nrubbish\n";
        let find = |inode| locks_of(locks, inode).collect::<Vec<_>>();
        assert_eq!((find(13), find(99)), (vec![(9, (0xfe, 0))], vec![]));
        assert_eq!(find(14), [(0, (0xfe, 10))], "its process can't be seen");
    }

    #[test]
    fn who_has_a_lock_or_a_port_is_found() {
        let me = Some(Process { pid: std::process::id() });
        let file = tempfile::NamedTempFile::new().expect("a file");
        assert_eq!(who_locks(file.path()), None);
        file.as_file().lock().expect("nobody else knows it");
        assert_eq!(who_locks(file.path()), me);
        let port = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let at = port.local_addr().expect("it is bound");
        assert_eq!((who_listens(at), who_listens(([0, 0, 0, 0], at.port()).into())), (me.clone(), me));
        drop(port);
        assert_eq!(who_listens(at), None);
    }
}
