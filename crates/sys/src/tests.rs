//! The contract of [`System`], for the native and the portable implementation.

use super::*;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::UNIX_EPOCH;
use tempfile::NamedTempFile;

const SYSTEMS: [&dyn System; 2] = [&Native, &Portable];
const MIB: u64 = 1 << 20;

#[test]
fn preallocation_keeps_the_length_and_does_not_add_up() {
    let mut file = tempfile::tempfile().expect("a file");
    file.write_all(b"data").expect("written");
    for _ in 0..3 {
        match Native.preallocate(&file, 4, 4 * MIB) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return,
            result => result.expect("there is space"),
        }
        let metadata = file.metadata().expect("it is open");
        assert_eq!(metadata.len(), 4);
        assert!((4 * MIB..8 * MIB).contains(&(metadata.blocks() * 512)), "{metadata:?}");
    }
}

#[test]
fn dropping_the_page_cache_keeps_the_data() {
    for system in SYSTEMS {
        let file = tempfile::tempfile().expect("a file");
        system.drop_page_cache(&file).expect("an empty file has no pages");
        file.write_all_at(&[7; 70_000], 0).expect("written");
        system.write_back(&file).expect("written back");
        file.sync_all().expect("synced");
        system.drop_page_cache(&file).expect("dropped");
        let mut found = [0; 70_000];
        file.read_exact_at(&mut found, 0).expect("read");
        assert!(found == [7; 70_000]);
        assert!(system.unmapped_ranges(&file, 70_000).is_empty());
    }
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn lock_like_etcd(file: &File) {
    use std::os::fd::AsRawFd;
    let lock = posix::WRITE_LOCK;
    // SAFETY: the descriptor is open, and the struct is only read.
    assert_eq!(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) }, 0);
}

#[cfg(not(target_os = "linux"))]
fn lock_like_etcd(file: &File) {
    file.lock().expect("it is unlocked");
}

#[test]
fn etcds_lock_is_seen_while_it_is_held() {
    for system in SYSTEMS {
        let file = NamedTempFile::new().expect("a file");
        let ours = File::open(file.path()).expect("it opens");
        let theirs = file.reopen().expect("it opens");
        assert!(!system.is_locked(&ours).expect("an answer"));
        lock_like_etcd(&theirs);
        assert!(system.is_locked(&ours).expect("an answer"));
        drop(theirs);
        assert!(!system.is_locked(&ours).expect("an answer"));
        file.as_file().try_lock().expect("asking leaves no lock");
        assert!(Portable.is_locked(&ours).expect("an answer"));
    }
}

#[test]
fn the_file_system_of_a_directory_is_described() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().canonicalize().expect("it exists");
    for system in SYSTEMS {
        let space = system.disk_space(&path).expect("it exists");
        assert!((MIB..=space.total).contains(&space.free), "{space:?}");
        let error = system.disk_space(&path.join("missing")).expect_err("it is missing");
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
    let mount = Native.mount_of(&path).expect("it is mounted");
    assert!(mount.point.is_dir() && !mount.kind.is_empty() && !mount.is_read_only, "{mount:?}");
    check_writable(&path).expect("this user owns it");
    assert_eq!(path.metadata().expect("it exists").uid(), effective_user());
}

#[test]
fn both_implementations_describe_the_same_host_and_process() {
    raise_open_file_limit().expect("that needs no privilege");
    let [native, portable] = SYSTEMS.map(|system| {
        let stats = system.process_stats();
        assert!(stats.open_files >= Some(3), "{stats:?}");
        assert_eq!(stats.max_open_files, Some(max_open_file_limit()));
        assert!(stats.cpu_time.expect("a time") <= system.cpu_time().expect("a time"));
        let program = system.executable().and_then(std::fs::canonicalize).expect("it exists");
        (system.host_name().expect("a name"), program, stats.max_virtual_bytes)
    });
    assert_eq!(native, portable);
    assert!(Native.memory_limit() > Some(MIB) && Native.memory_limit() <= Portable.memory_limit());
    let stats = Native.process_stats();
    let resident = Native.resident_bytes();
    assert!(resident > Some(MIB / 4) && resident < stats.virtual_bytes, "{resident:?} {stats:?}");
    assert!(stats.threads >= Some(1), "{stats:?}");
    let age = UNIX_EPOCH.elapsed().expect("a clock").abs_diff(stats.start_time.expect("a time"));
    assert!(age < Duration::from_hours(24), "{stats:?}");
}

#[test]
fn a_connection_that_is_not_read_is_closed() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let mut stream = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
    let _unread = listener.accept().expect("accepted");
    Native.set_stall_timeout(stream.as_fd(), Duration::from_millis(100)).expect("it is TCP");
    stream.set_write_timeout(Some(Duration::from_secs(60))).expect("it is open");
    let error = io::copy(&mut io::repeat(0), &mut stream).expect_err("the source is endless");
    assert!(matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::BrokenPipe), "{error}");
}

#[test]
fn a_missing_feature_is_named() {
    let error = Portable.lock_memory().expect_err("it is not portable");
    assert_eq!(error.kind(), io::ErrorKind::Unsupported);
    assert_eq!(error.to_string(), "locking all memory is not supported on this system");
}
