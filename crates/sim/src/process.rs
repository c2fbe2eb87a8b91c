//! A real child process that runs under the preloaded library.

use crate::protocol::{CHANNEL_FDS, Input, Machine, Message, NEVER, Nanos, Output, Turn};
use std::ffi::OsStr;
use std::io::{self, BufReader, PipeWriter};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// How much real time one turn may take. A thread that spins without a system call never ends it.
const TURN_TIMEOUT: Duration = Duration::from_secs(300);

/// The name of the link to the preloaded library, beside the hosts' directories.
pub const PRELOAD_LINK: &str = "preload.so";

/// Whether runs can be repeated here. Locks and hash tables depend on addresses, so these must not
/// be random, and some containers forbid turning that off.
#[allow(unsafe_code)]
pub fn is_repeatable() -> bool {
    // SAFETY: the flag only affects programs that this thread starts, and it is restored.
    unsafe {
        let before = libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong);
        before >= 0 && libc::personality(before as libc::c_ulong) >= 0
    }
}

/// A simulated process. It is killed when dropped.
pub struct Process {
    child: Child,
    /// A socket, because that has a timeout.
    outputs: BufReader<UnixStream>,
    inputs: PipeWriter,
    pub machine: Machine,
    /// The inputs for its next turn.
    pub inbox: Vec<Input>,
    /// When its next timer expires.
    pub wake_at: Nanos,
    pub is_paused: bool,
    /// The incomplete last line of its log.
    pub line: Vec<u8>,
    /// Whether `line` collects all that it prints, in place of the timeline.
    pub keeps_output: bool,
}

impl Process {
    /// Starts a program in a host's directory. Its first output is [`Output::Started`]. As with
    /// `env`, leading arguments of the form `NAME=value` are its environment.
    pub fn spawn(
        program: &str,
        arguments: &[String],
        directory: &Path,
        machine: Machine,
    ) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        let (reader, inputs) = io::pipe()?;
        ours.set_read_timeout(Some(TURN_TIMEOUT))?;
        std::fs::create_dir_all(directory)?;
        let mut command = Command::new(Path::new("..").join(program));
        let variables = arguments
            .iter()
            .map_while(|argument| argument.split_once('=').filter(|_| !argument.starts_with('-')));
        command.args(&arguments[variables.clone().count()..]).env_clear().envs(variables);
        // These switch on the bugs of scripts/planted-bugs.sh.
        let is_planted = |name: &OsStr| name.as_encoded_bytes().starts_with(b"PLANTED_");
        command.envs(std::env::vars_os().filter(|(name, _)| is_planted(name)));
        command.current_dir(directory).stdin(Stdio::null());
        // jemalloc's own threads wait inside libc, where the scheduler can't see them.
        command.env("_RJEM_MALLOC_CONF", "background_thread:false");
        command.env("LD_PRELOAD", Path::new("..").join(PRELOAD_LINK)).env("TZ", "UTC");
        let fds = [reader.as_raw_fd(), theirs.as_raw_fd()];
        // SAFETY: the closure makes only system calls, which are safe between fork and exec.
        #[allow(unsafe_code)]
        unsafe {
            command.pre_exec(move || {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                // If this is forbidden, the run is valid but can't be repeated.
                libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong);
                for (fd, copy) in std::iter::zip(fds, CHANNEL_FDS) {
                    if libc::dup2(fd, copy) < 0 || libc::fcntl(copy, libc::F_SETFD, 0) < 0 {
                        return Err(io::Error::last_os_error());
                    }
                }
                Ok(())
            });
        }
        Ok(Self {
            child: command.spawn()?,
            outputs: BufReader::new(ours),
            inputs,
            machine,
            inbox: Vec::new(),
            wake_at: NEVER,
            is_paused: false,
            line: Vec::new(),
            keeps_output: false,
        })
    }

    /// When it needs its next turn; 0 for at once.
    pub fn due(&self) -> Nanos {
        match (self.is_paused, self.inbox.is_empty()) {
            (true, _) => NEVER,
            (false, true) => self.wake_at,
            (false, false) => 0,
        }
    }

    /// Lets it run with its inbox.
    pub fn begin_turn(&mut self, now: Nanos, horizon: Nanos) -> io::Result<()> {
        let inputs = std::mem::take(&mut self.inbox);
        self.send(&Turn { now, horizon, inputs })
    }

    pub fn send(&mut self, message: &impl Message) -> io::Result<()> {
        message.write_to(&mut self.inputs)
    }

    /// Waits for its next outputs; `None` if it has exited.
    pub fn receive(&mut self) -> io::Result<Option<Vec<(Nanos, Output)>>> {
        match Message::read_from(&mut self.outputs) {
            Ok(outputs) => Ok(Some(outputs)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(io::Error::other(
                format!("a process has not ended its turn within {TURN_TIMEOUT:?} of real time"),
            )),
            Err(error) => Err(error),
        }
    }

    /// Waits for its exit code; `None` if a signal has ended it.
    pub fn exit_code(&mut self) -> io::Result<Option<i32>> {
        Ok(self.child.wait()?.code())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if it is gone already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
