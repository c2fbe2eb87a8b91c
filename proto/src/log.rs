//! Code generation for Raft log commands and the stored state.

use std::error::Error;
use std::path::Path;

/// Generates the messages into `out`.
pub fn generate(out: &Path, protos: &Path) -> Result<(), Box<dyn Error>> {
    let command = protox::compile(["rusd/command.proto"], [protos])?;
    // The documentation of `command::Nested` explains why this message has a custom type.
    let nested = (".rusd.command.NestedTxn", "crate::command::Nested<crate::command::Txn>");
    // `command::Hidden` explains why these are kept out of logs.
    let secret =
        [".rusd.command.Authenticate", ".rusd.command.UserAdd", ".rusd.command.UserChangePassword"];
    let mut commands = prost_build::Config::new();
    commands
        .out_dir(out)
        .bytes(["."])
        .skip_debug(secret)
        .extern_path(nested.0, nested.1)
        .compile_fds(command)?;
    let state = protox::compile(["rusd/state.proto"], [protos])?;
    let mut states = prost_build::Config::new();
    states
        .out_dir(out)
        .bytes(["."])
        .skip_debug([".rusd.state.User"])
        .extern_path(".rusd.command", "crate::command")
        .compile_fds(state)?;
    Ok(())
}
