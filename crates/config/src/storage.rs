//! The flags that choose the storage format, and what is repaired.

use super::{Config, ConfigError, Flags};
use rusd_storage::engine::{Compression, StorageFormat};

/// What a member repairs without an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairMode {
    /// Nothing.
    Off,
    /// Its state.
    State,
    /// Also its log and vote, by rejoining under a new id.
    All,
}

impl Config {
    /// The mode in effect. A pod has no operator at hand, and a canary no peer that runs rusd.
    pub fn repair_mode(&self) -> RepairMode {
        match self.repair {
            _ if self.canary => RepairMode::Off,
            RepairMode::State if self.is_orchestrated => RepairMode::All,
            mode => mode,
        }
    }
}

pub fn repair(flags: &Flags) -> RepairMode {
    match flags.text("rusd-repair") {
        "off" => RepairMode::Off,
        "rejoin" => RepairMode::All,
        _ => RepairMode::State,
    }
}

pub fn compression(flags: &Flags) -> Option<Compression> {
    match flags.text("rusd-compression") {
        "lz4" => Some(Compression::Lz4),
        "none" => Some(Compression::None),
        _ => None,
    }
}

pub fn format(flags: &Flags) -> Result<Option<StorageFormat>, ConfigError> {
    let number = flags.uint("rusd-storage-format");
    if number == 0 {
        return Ok(None);
    }
    let format = number.try_into().ok().and_then(StorageFormat::from_number);
    let format = format.ok_or(ConfigError::UnknownStorageFormat(number))?;
    let implied = if format == StorageFormat::Plain { Compression::None } else { Compression::Lz4 };
    if compression(flags).is_some_and(|given| given != implied) {
        return Err(ConfigError::CompressionConflict(number));
    }
    Ok(Some(format))
}
