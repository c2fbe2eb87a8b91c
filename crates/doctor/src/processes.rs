//! Finds the process that holds a lock or a port by reading `/proc`. Trying the lock would hold it
//! briefly, and a member starting at that instant would exit.

use std::fmt;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A process on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// Process ID; 0 if it isn't visible from this PID namespace.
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
    /// This process, as `/proc` numbers it.
    pub fn current() -> Self {
        let pid = fs::read_link("/proc/self").ok().and_then(|link| link.to_str()?.parse().ok());
        Self { pid: pid.unwrap_or_else(std::process::id) }
    }

    fn file(&self, name: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/{name}", self.pid))
    }

    /// Its arguments without the binary's name; `None` if they aren't readable.
    pub fn arguments(&self) -> Option<Vec<String>> {
        let fields = fs::read(self.file("cmdline")).ok().filter(|fields| !fields.is_empty())?;
        Some(split_nul(&fields).skip(1).collect())
    }

    /// Its initial environment, if readable.
    pub fn environment(&self) -> Vec<(String, String)> {
        let fields = fs::read(self.file("environ")).unwrap_or_default();
        split_nul(&fields)
            .filter_map(|pair| {
                pair.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
            })
            .collect()
    }

    /// Its working directory.
    pub fn directory(&self) -> PathBuf {
        self.file("cwd")
    }

    /// Whether it has this file or socket open; false if that isn't readable.
    pub fn has_open(&self, link: &Path) -> bool {
        self.open_files().is_some_and(|files| files.iter().any(|file| file == link))
    }

    /// Its open files and sockets; `None` without permission.
    pub fn open_files(&self) -> Option<Vec<PathBuf>> {
        match fs::read_dir(self.file("fd")) {
            Ok(files) => {
                Some(files.flatten().filter_map(|file| fs::read_link(file.path()).ok()).collect())
            }
            Err(error) => (error.kind() != ErrorKind::PermissionDenied).then(Vec::new),
        }
    }

    /// Whether it is named like this program, and not known to be in another network namespace.
    pub fn may_be_member(&self) -> bool {
        let name = |process: &Self| fs::read_to_string(process.file("comm")).unwrap_or_default();
        let network = |process: &Self| fs::read_link(process.file("ns/net")).ok();
        let current = Self::current();
        ["rusd\n", "etcd\n", &name(&current)].contains(&name(self).as_str())
            && network(self).is_none_or(|theirs| Some(theirs) == network(&current))
    }

    /// Whether it belongs to this user or to a system account.
    pub fn is_trusted(&self) -> bool {
        let owner = |process: &Self| process.ids("Uid:").first().copied();
        // The ranges that Debian and systemd reserve for services.
        matches!(owner(self), Some(0..1000 | 61184..65534))
            || owner(self) == owner(&Self::current())
    }

    /// If this process is root, makes it continue as the user and groups of that one.
    pub fn become_owner(&self) -> io::Result<()> {
        let effective = |process: &Self, field: &str| process.ids(field).get(1).copied();
        let user = effective(self, "Uid:").ok_or(ErrorKind::NotFound)?;
        let group = effective(self, "Gid:").ok_or(ErrorKind::NotFound)?;
        if user == 0 || effective(&Self::current(), "Uid:") != Some(0) {
            return Ok(());
        }
        let groups = self.ids("Groups:");
        // SAFETY: the pointer and length are those of a live vector, which the call only reads.
        #[allow(unsafe_code)]
        let succeeded = unsafe {
            libc::setgroups(groups.len(), groups.as_ptr()) == 0
                && libc::setgid(group) == 0
                && libc::setuid(user) == 0
        };
        if succeeded { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// The numbers in a line of its `status` file.
    fn ids(&self, field: &str) -> Vec<u32> {
        let status = fs::read_to_string(self.file("status")).unwrap_or_default();
        let ids = status.lines().find_map(|line| line.strip_prefix(field)).unwrap_or_default();
        ids.split_whitespace().filter_map(|id| id.parse().ok()).collect()
    }

    /// Its open file limit.
    pub fn open_files_max(&self) -> Option<u64> {
        let limits = fs::read_to_string(self.file("limits")).ok()?;
        let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
        line.split_whitespace().next()?.parse().ok()
    }
}

fn split_nul(fields: &[u8]) -> impl Iterator<Item = String> {
    let fields = fields.strip_suffix(&[0]).unwrap_or(fields);
    fields.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned())
}

/// Returns the process that holds a lock on `path`.
pub fn lock_holder(path: &Path) -> Option<Process> {
    let (file, path) = (fs::metadata(path).ok()?, path.canonicalize().ok()?);
    let locks = fs::read_to_string("/proc/locks").ok()?;
    let device = (libc::major(file.dev()), libc::minor(file.dev()));
    // On some file systems `stat` reports a different device than `/proc/locks`.
    let mut found = locks_of(&locks, file.ino()).map(|(pid, on)| (Process { pid }, on == device));
    found.find(|(process, is_same)| *is_same || process.has_open(&path)).map(|(process, _)| process)
}

/// Finds the locks on an inode in `/proc/locks`, each with its process and device: `1: FLOCK
/// ADVISORY  WRITE 1234 fe:00:131076 0 EOF`.
fn locks_of(locks: &str, inode: u64) -> impl Iterator<Item = (u32, (u32, u32))> {
    locks.lines().filter(|line| !line.contains("->")).filter_map(move |line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (pid, place) = (fields.get(4)?, fields.get(5)?);
        let place: Vec<&str> = place.split(':').collect();
        let [major, minor, of] = place[..] else { return None };
        let hexadecimal = |text| u32::from_str_radix(text, 16).ok();
        let device = (hexadecimal(major)?, hexadecimal(minor)?);
        // A negative PID is a process that isn't visible from this namespace.
        (of.parse() == Ok(inode)).then(|| (pid.parse().unwrap_or(0), device))
    })
}

/// Returns the process listening on an address, if it is visible.
pub fn port_owner(at: SocketAddr) -> Option<Process> {
    let socket = listening_socket(at)?;
    all().find(|process| process.has_open(&socket))
}

/// Returns the socket that listens on an address, as it appears among open files.
pub fn listening_socket(at: SocketAddr) -> Option<PathBuf> {
    let lists = ["/proc/net/tcp", "/proc/net/tcp6"]
        .map(|path| fs::read_to_string(path).unwrap_or_default());
    let socket = lists.iter().find_map(|list| listener(list, at))?;
    Some(PathBuf::from(format!("socket:[{socket}]")))
}

/// Lists the visible processes.
pub fn all() -> impl Iterator<Item = Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Some(Process { pid: entry.file_name().to_str()?.parse().ok()? }))
}

/// Finds the inode of a listening socket: `0: 0100007F:1F90 00000000:0000 0A 00000000:00000000
/// 00:00000000 00000000 0 0 INODE ...`.
fn listener(list: &str, at: SocketAddr) -> Option<u64> {
    list.lines().skip(1).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (address, port) = fields.get(1)?.split_once(':')?;
        let (address, port) = (ip(address)?, u16::from_str_radix(port, 16).ok()?);
        let (address, wanted) = (address.to_canonical(), at.ip().to_canonical());
        let is_match = port == at.port()
            && (address == wanted || address.is_unspecified() || wanted.is_unspecified());
        (is_match && fields.get(3) == Some(&"0A")).then(|| fields.get(9)?.parse().ok())?
    })
}

/// Parses an address written as 32-bit hexadecimal words in native byte order.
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
        let locks = "1: POSIX  ADVISORY  WRITE 7 fe:00:12 0 EOF\n1: -> FLOCK ADVISORY WRITE 8 fe:00:13 \
             0 EOF\n2: FLOCK  ADVISORY  WRITE 9 fe:00:13 0 EOF\n3: FLOCK  ADVISORY  WRITE -1 \
             fe:0a:14 0 EOF\nrubbish\n";
        let find = |inode| locks_of(locks, inode).collect::<Vec<_>>();
        assert_eq!((find(13), find(99)), (vec![(9, (0xfe, 0))], vec![]));
        assert_eq!(find(14), [(0, (0xfe, 10))], "its process can't be seen");
    }

    #[test]
    fn lock_holder_and_port_owner_are_found() {
        let me = Some(Process { pid: std::process::id() });
        let file = tempfile::NamedTempFile::new().expect("a file");
        assert_eq!(lock_holder(file.path()), None);
        file.as_file().lock().expect("the file is not locked yet");
        assert_eq!(lock_holder(file.path()), me);
        let port = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let at = port.local_addr().expect("it is bound");
        assert_eq!(
            (port_owner(at), port_owner(([0, 0, 0, 0], at.port()).into())),
            (me.clone(), me)
        );
        drop(port);
        assert_eq!(port_owner(at), None);
    }
}
