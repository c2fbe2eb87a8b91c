//! Configuration of the audit log.

use super::{ConfigError, Flags, Rotation};

/// The `--rusd-audit-*` flags.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AuditConfig {
    /// `--rusd-audit-log`.
    pub path: String,
    /// The prefixes of `--rusd-audit-reads`. An empty one stands for all keys.
    pub reads: Vec<String>,
    /// The same for `--rusd-audit-writes`.
    pub writes: Vec<String>,
    /// `--rusd-audit-rotation`.
    pub rotation: Rotation,
}

impl AuditConfig {
    pub(super) fn new(flags: &Flags) -> Result<Option<Self>, ConfigError> {
        let path = flags.text("rusd-audit-log");
        if path.is_empty() {
            let mut others =
                ["rusd-audit-reads", "rusd-audit-writes", "rusd-audit-rotation"].into_iter();
            let unused = others.find(|flag| flags.is_set(flag) && !flags.text(flag).is_empty());
            return unused.map_or(Ok(None), |flag| Err(ConfigError::AuditLogMissing(flag)));
        }
        let prefixes = |flag| {
            let listed =
                flags.text(flag).split([',', '\n']).map(str::trim).filter(|it| !it.is_empty());
            listed.map(|prefix| prefix.trim_end_matches('*').to_owned()).collect()
        };
        Ok(Some(Self {
            path: path.into(),
            reads: prefixes("rusd-audit-reads"),
            writes: prefixes("rusd-audit-writes"),
            rotation: Rotation::read(flags.text("rusd-audit-rotation"))
                .map_err(|error| ConfigError::AuditRotation(error.to_string().into()))?,
        }))
    }
}
