//! Argument parsing compatible with etcdctl's libraries, cobra and pflag. Scripts depend on details
//! that another parser cannot be configured to match: interspersed flags, `-wjson`, command
//! prefixes, and the exact stderr output and exit codes.
//!
//! | file | contents |
//! |---|---|
//! | `flags.rs` | flag parsing and values |
//! | `mention.rs` | the flags that one argument names |
//! | `command.rs` | the command tree and command resolution |
//! | `help.rs` | usage and help |
//! | `complete.rs` | shell completion |

mod command;
mod complete;
mod flags;
mod help;
mod mention;

pub use command::{Command, CommandPath, DEFAULT_COMMAND, find};
pub use complete::{complete, script};
pub use flags::{Flag, FlagKind, Flags};
pub use help::{ACCESS, CLUSTER, CONCURRENCY, KEYS, UTILITY, help, options, usage};

/// A command line argument. Keys and values may be arbitrary bytes.
pub type Arg = Vec<u8>;

/// Converts an argument to a string, lossily, for names, numbers and messages.
pub fn text(arg: &[u8]) -> String {
    String::from_utf8_lossy(arg).into_owned()
}
