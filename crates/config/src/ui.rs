//! Configuration of the web UI at `/ui` on the client port.

use super::Flags;

/// The `--rusd-ui*` flags.
#[derive(Clone, Copy, Debug)]
pub struct UiConfig {
    /// `--rusd-ui`.
    pub access: UiAccess,
    /// `--rusd-ui-edit`: whether the UI offers to put and delete keys.
    pub edit: bool,
}

/// Which clients are served the UI.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UiAccess {
    /// All clients if TLS or authentication is enabled; otherwise only local ones.
    Auto,
    /// All clients that reach the client port.
    On,
    /// The UI is disabled.
    Off,
}

impl UiConfig {
    pub(super) fn new(flags: &Flags) -> Self {
        let access = match flags.text("rusd-ui") {
            "on" => UiAccess::On,
            "off" => UiAccess::Off,
            _ => UiAccess::Auto,
        };
        Self { access, edit: flags.boolean("rusd-ui-edit") }
    }
}
