//! Configuration of the web UI at `/ui` on the client port.

use super::Flags;

/// The `--rusd-ui*` flags.
#[derive(Clone, Copy, Debug)]
pub struct Ui {
    /// `--rusd-ui`.
    pub visitors: Visitors,
    /// `--rusd-ui-edit`: whether the UI offers to put and delete keys.
    pub edit: bool,
}

/// Which clients are served the UI.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visitors {
    /// All clients if TLS or authentication is enabled; otherwise only local ones.
    Auto,
    /// All clients that reach the client port.
    All,
    /// The UI is disabled.
    Nobody,
}

impl Ui {
    pub(super) fn new(flags: &Flags) -> Self {
        let visitors = match flags.text("rusd-ui") {
            "on" => Visitors::All,
            "off" => Visitors::Nobody,
            _ => Visitors::Auto,
        };
        Self { visitors, edit: flags.boolean("rusd-ui-edit") }
    }
}
