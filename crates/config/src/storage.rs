//! The two flags that choose the storage format.

use super::{ConfigError, Flags};
use rusd_storage::engine::{Compression, StorageFormat};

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
