//! Signal handling compatible with Go: signals that a Go binary ignores must not kill rusd either.
//! Log rotation tools, for example, send SIGUSR1 to every daemon.
//!
//! | signal | etcd and rusd |
//! |---|---|
//! | SIGTERM, SIGINT | graceful shutdown |
//! | SIGHUP, SIGQUIT and faults | immediate exit |
//! | those that by default are ignored or stop the process | the default action |
//! | all others | ignored |

/// Signals whose default action would terminate the process.
const IGNORED_SIGNALS: [libc::c_int; 9] = [
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGVTALRM,
    libc::SIGPROF,
    libc::SIGXCPU,
    libc::SIGXFSZ,
    libc::SIGIO,
    libc::SIGPWR,
];

/// Ignores those signals. Must run before any handler is installed for one of them: profiling uses
/// SIGPROF.
pub fn ignore() {
    for signal in IGNORED_SIGNALS.into_iter().chain(libc::SIGRTMIN()..=libc::SIGRTMAX()) {
        // SAFETY: ignoring a signal runs no code. The call fails harmlessly for reserved signals.
        #[allow(unsafe_code)]
        unsafe {
            libc::signal(signal, libc::SIG_IGN);
        }
    }
}
