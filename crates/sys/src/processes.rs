//! Finds the process that holds a lock or a port by reading `/proc`. Trying the lock would hold it
//! briefly, and a member starting at that instant would exit.
//!
//! A system without `/proc` shows only that a lock is held, and no process.

use crate::proc_files::{self, soft_limit};
use crate::system;
use procfs_core::net::{TcpNetEntries, TcpState};
use procfs_core::process::Limits;
use procfs_core::{ExplicitSystemInfo, FromRead, FromReadSI, Locks};
use std::fmt;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// How often `/proc/locks` is read before a file counts as not locked. The kernel returns that list
/// in pieces, and finds each piece by its position. So if any process releases a lock between two
/// pieces, the later locks move up, and one of them is left out.
const LOCK_LIST_READS: usize = 10;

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
            Err(_) if !system().can_inspect_processes() => write!(f, "another process"),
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
        // rustix's calls would change only this thread.
        // SAFETY: the pointer and length are those of a live vector, which the call only reads.
        #[allow(unsafe_code)]
        let succeeded = unsafe {
            libc::setgroups(groups.len() as _, groups.as_ptr()) == 0
                && libc::setgid(group) == 0
                && libc::setuid(user) == 0
        };
        if succeeded { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// The numbers in a line of its `status` file.
    fn ids(&self, field: &str) -> Vec<u32> {
        let status = proc_files::read(self.file("status"));
        let ids = proc_files::field(&status, field);
        ids.split_whitespace().filter_map(|id| id.parse().ok()).collect()
    }

    /// Its open file limit.
    pub fn open_files_max(&self) -> Option<u64> {
        Some(soft_limit(&proc_files::parse::<Limits>(self.file("limits"))?.max_open_files))
    }
}

fn split_nul(fields: &[u8]) -> impl Iterator<Item = String> {
    let fields = fields.strip_suffix(&[0]).unwrap_or(fields);
    fields.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned())
}

/// Makes root continue as the user of its container's member, if it cannot inspect that otherwise.
/// Root in a container usually lacks the capability for that. Only the first process counts,
/// because no other user can have started it.
pub fn join_user_of_container() {
    let first = Process { pid: 1 };
    let is_denied = |error: io::Error| error.kind() == ErrorKind::PermissionDenied;
    if first.may_be_member() && fs::read_link(first.directory()).is_err_and(is_denied) {
        // After a failure the member is not found, which the command reports.
        let _ = first.become_owner();
    }
}

/// Returns the process that holds a lock on `path`.
pub fn lock_holder(path: &Path) -> Option<Process> {
    if !system().can_inspect_processes() {
        let is_locked = system().is_locked(&fs::File::open(path).ok()?).ok()?;
        return is_locked.then_some(Process { pid: 0 });
    }
    let file = fs::metadata(path).ok()?;
    let path = path.canonicalize().ok()?;
    let device = (rustix::fs::major(file.dev() as _), rustix::fs::minor(file.dev() as _));
    (0..LOCK_LIST_READS).find_map(|_| {
        let locks = proc_files::read("/proc/locks");
        locks_of(&locks, file.ino()).find_map(|(pid, on)| {
            let process = Process { pid };
            // On some file systems `stat` reports a different device than `/proc/locks`.
            (on == device || process.has_open(&path)).then_some(process)
        })
    })
}

/// Finds the locks on an inode in `/proc/locks`, each with its process and device.
fn locks_of(locks: &str, inode: u64) -> impl Iterator<Item = (u32, (u32, u32))> {
    // An arrow marks a process that waits for the lock.
    let held = locks.lines().filter(|line| !line.contains("->"));
    let held =
        held.filter_map(|line| <Locks as FromRead>::from_read(line.as_bytes()).ok()?.0.pop());
    held.filter(move |lock| lock.inode == inode).map(|lock| {
        // A negative PID is a process that isn't visible from this namespace.
        let pid = lock.pid.and_then(|pid| u32::try_from(pid).ok()).unwrap_or(0);
        (pid, (lock.devmaj, lock.devmin))
    })
}

/// Returns the process listening on an address, if it is visible.
pub fn port_owner(at: SocketAddr) -> Option<Process> {
    let socket = listening_socket(at)?;
    all().find(|process| process.has_open(&socket))
}

/// Returns the socket that listens on an address, as it appears among open files.
pub fn listening_socket(at: SocketAddr) -> Option<PathBuf> {
    let lists = ["/proc/net/tcp", "/proc/net/tcp6"].map(proc_files::read);
    let socket = lists.iter().find_map(|list| listener(list, at))?;
    Some(PathBuf::from(format!("socket:[{socket}]")))
}

/// Lists the visible processes.
pub fn all() -> impl Iterator<Item = Process> {
    let directory = fs::read_dir("/proc").ok().filter(|_| system().can_inspect_processes());
    let entries = directory.into_iter().flatten().flatten();
    entries.filter_map(|entry| Some(Process { pid: entry.file_name().to_str()?.parse().ok()? }))
}

/// Finds the inode of a listening socket in `/proc/net/tcp`.
fn listener(list: &str, at: SocketAddr) -> Option<u64> {
    // This parser uses only the byte order.
    let host = ExplicitSystemInfo {
        boot_time_secs: 0,
        ticks_per_second: 0,
        page_size: 0,
        is_little_endian: cfg!(target_endian = "little"),
    };
    let sockets = <TcpNetEntries as FromReadSI>::from_read(list.as_bytes(), &host).ok()?.0;
    let wanted = at.ip().to_canonical();
    let found = sockets.iter().find(|socket| {
        let address = socket.local_address.ip().to_canonical();
        socket.state == TcpState::Listen
            && socket.local_address.port() == at.port()
            && (address == wanted || address.is_unspecified() || wanted.is_unspecified())
    });
    found.map(|socket| socket.inode)
}

#[cfg(target_os = "linux")]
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

    #[test]
    fn a_lock_is_found_while_others_are_released() {
        let files = [(); 200].map(|()| tempfile::NamedTempFile::new().expect("a file"));
        let (held, others) = files.split_at(150);
        let lock = |file: &tempfile::NamedTempFile| file.as_file().lock().expect("it is free");
        held.iter().for_each(lock);
        let is_missed = |file: &&tempfile::NamedTempFile| lock_holder(file.path()).is_none();
        let missed = std::thread::scope(|scope| {
            let search = scope.spawn(|| held.iter().cycle().take(900).filter(is_missed).count());
            while !search.is_finished() {
                others.iter().for_each(lock);
                others.iter().for_each(|file| file.as_file().unlock().expect("it is locked"));
            }
            search.join().expect("no panic")
        });
        assert_eq!(missed, 0);
    }
}
