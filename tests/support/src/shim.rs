//! Disk and clock fault injection through an `LD_PRELOAD` library (`shim.c`), so the server under
//! test is the released binary. The library is built with the C compiler that Rust already needs
//! for linking.
//!
//! Test and library share a memory-mapped file. A setting takes effect at the member's next system
//! call.

#![allow(unsafe_code)]

use std::fs::OpenOptions;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

const WORDS: usize = 16;

/// The words of the mapped file, in the order that `shim.c` expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Word {
    SyncDelayMicros,
    SyncError,
    Stalled,
    WriteError,
    ClockOffsetSecs,
    DieAt,
    DieAfter,
    Calls,
    GoodSyncs,
    DialError,
}

/// A system call at which the process can be crashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DieAt {
    /// Before an fsync or fdatasync.
    Sync = 1,
    /// Before a write.
    Write = 2,
    /// Before a rename.
    Rename = 3,
    /// Before the removal of a file.
    Unlink = 4,
}

/// The faults of one member.
pub struct Shim {
    words: &'static [AtomicI32; WORDS],
    control: PathBuf,
}

/// The path of the library, which is built once; or why it can't be built.
fn library() -> Result<&'static Path, String> {
    static LIBRARY: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let built = LIBRARY.get_or_init(|| {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/shim.c");
        let test = std::env::current_exe().map_err(|error| error.to_string())?;
        let library = test.with_file_name("shim.so");
        let fresh = library.with_extension(std::process::id().to_string());
        // This is C23, under the name that the GCC of GitHub's runners knows too.
        let output = Command::new("cc")
            .args(["-std=gnu2x", "-shared", "-fPIC", "-O1", "-o"])
            .args([&fresh, &source])
            .arg("-ldl")
            .output();
        match output {
            // The library is replaced by a rename, so that a process that uses the
            // old one keeps it.
            Ok(output) if output.status.success() => std::fs::rename(&fresh, &library)
                .map(|()| library)
                .map_err(|error| error.to_string()),
            Ok(output) => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
            Err(error) => Err(format!("cc: {error}")),
        }
    });
    built.as_deref().map_err(Clone::clone)
}

impl Shim {
    /// Prepares faults for one member. `control` is the path of the mapped file.
    ///
    /// # Errors
    /// There is no C compiler.
    pub fn new(control: &Path) -> Result<Self, String> {
        library()?;
        let words = map(control).map_err(|error| error.to_string())?;
        Ok(Self { words, control: control.into() })
    }

    /// The environment variables that the member must be started with.
    pub fn environment(&self, data_dir: &Path) -> Vec<(String, String)> {
        let library = library().expect("it was built before");
        vec![
            ("LD_PRELOAD".into(), library.display().to_string()),
            ("RUSD_FAULTS".into(), self.control.display().to_string()),
            ("RUSD_FAULTS_DIR".into(), data_dir.display().to_string()),
        ]
    }

    fn set(&self, word: Word, value: i32) {
        self.words[word as usize].store(value, Ordering::SeqCst);
    }

    /// Ends all faults except the wrong clock, which stays as it is.
    pub fn heal(&self) {
        for word in [
            Word::SyncDelayMicros,
            Word::SyncError,
            Word::Stalled,
            Word::WriteError,
            Word::DieAt,
            Word::DialError,
        ] {
            self.set(word, 0);
        }
    }

    /// Makes every sync take this much longer.
    pub fn slow(&self, delay: Duration) {
        self.set(Word::SyncDelayMicros, i32::try_from(delay.as_micros()).expect("a short time"));
    }

    /// Makes syncs and writes hang until [`Shim::heal`] or [`Shim::resume`].
    pub fn stall(&self) {
        self.set(Word::Stalled, 1);
    }

    /// Ends a stall, and leaves the other faults.
    pub fn resume(&self) {
        self.set(Word::Stalled, 0);
    }

    /// Makes syncs fail with this `errno`.
    pub fn fail_syncs(&self, errno: i32) {
        self.fail_syncs_after(0, errno);
    }

    /// Lets `good` more syncs succeed, and makes the later ones fail with this `errno`.
    pub fn fail_syncs_after(&self, good: i32, errno: i32) {
        self.set(Word::GoodSyncs, good);
        self.set(Word::SyncError, errno);
    }

    /// Makes writes fail with this `errno`.
    pub fn fail_writes(&self, errno: i32) {
        self.set(Word::WriteError, errno);
    }

    /// Makes new outbound connections fail with this `errno`.
    pub fn fail_dials(&self, errno: i32) {
        self.set(Word::DialError, errno);
    }

    /// Makes the wall clock wrong by this much.
    pub fn set_clock(&self, offset_secs: i32) {
        self.set(Word::ClockOffsetSecs, offset_secs);
    }

    /// Crashes the process, as by `kill -9`, at a call of this kind, after `after` others of that
    /// kind.
    pub fn die_at(&self, call: DieAt, after: i32) {
        self.set(Word::DieAfter, after);
        self.set(Word::DieAt, call as i32);
    }

    /// Whether the process has reached the call chosen by [`Shim::die_at`].
    pub fn died(&self) -> bool {
        self.words[Word::DieAfter as usize].load(Ordering::SeqCst) < 0
    }

    /// Number of calls so far. A test can check with it that the library is in use.
    pub fn calls(&self) -> i32 {
        self.words[Word::Calls as usize].load(Ordering::SeqCst)
    }
}

fn map(path: &Path) -> io::Result<&'static [AtomicI32; WORDS]> {
    let length = WORDS * 4;
    let file = OpenOptions::new().create(true).truncate(true).read(true).write(true).open(path)?;
    file.set_len(length as u64)?;
    // SAFETY: the file is open and has this length. It is never unmapped, so references
    // to it stay valid.
    unsafe {
        let at = libc::mmap(
            std::ptr::null_mut(),
            length,
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_SHARED,
            file.as_raw_fd(),
            0,
        );
        if at == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(&*at.cast::<[AtomicI32; WORDS]>())
    }
}
