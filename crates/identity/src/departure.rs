//! The file `PROMOTION`: a standby has left its voters, for a promotion. Without the file, a
//! restart would let it follow them again, and its log could mix the entries of two incarnations.

use rusd_storage::engine::write_durably;
use rusd_storage::{StorageError, markers};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// The ID of the new incarnation.
    pub incarnation: u64,
    /// Those that it has left. The file has an effect only while the state is in one of them.
    pub formers: Vec<u64>,
    /// The standbys that are promoted together.
    pub ids: Vec<u64>,
    /// The term of its vote when it left.
    pub term: u64,
    /// The term and the index at which its log ended then.
    pub last: (u64, u64),
}

/// The file as it is stored.
#[derive(Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    departure: Departure,
    /// Release 0.5.0 writes none.
    checksum: Option<u32>,
}

impl Departure {
    fn checksum(&self) -> u32 {
        let numbers = (self.incarnation, &self.formers, &self.ids, self.term, self.last);
        crc32c::crc32c(&serde_json::to_vec(&numbers).expect("numbers always encode"))
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        let Record { departure, checksum } =
            serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        if checksum.is_some_and(|stored| stored != departure.checksum()) {
            return Err("the checksum does not match".into());
        }
        Ok(departure)
    }

    fn encode(&self) -> String {
        let record = Record { departure: self.clone(), checksum: Some(self.checksum()) };
        serde_json::to_string_pretty(&record).expect("numbers always encode")
    }

    /// Reads the file of a member directory, if there is one.
    ///
    /// # Errors
    /// It is damaged or unreadable. Like a vote, it is a promise that nobody else can restore.
    pub fn load(member_dir: &Path) -> Result<Option<Self>, StorageError> {
        let path = member_dir.join(markers::PROMOTION);
        match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StorageError::Io { action: "read", path, detail: error.to_string() }),
            Ok(bytes) => Self::decode(&bytes).map(Some).map_err(|error| {
                let detail = format!(
                    "{error}. If this member has been a voter since the promotion, you may delete \
                     the file"
                );
                StorageError::Damaged { path, what: "the record of a promotion".into(), detail }
            }),
        }
    }

    /// Writes it durably. It blocks.
    ///
    /// # Errors
    /// An I/O error.
    pub fn save(&self, member_dir: &Path) -> Result<(), StorageError> {
        write_durably(&member_dir.join(markers::PROMOTION), &self.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Departure {
        Departure {
            incarnation: u64::MAX,
            formers: vec![7],
            ids: vec![4, 5],
            term: 3,
            last: (3, 90),
        }
    }

    #[test]
    fn no_flipped_bit_changes_the_record() {
        let good = example().encode().into_bytes();
        assert_eq!(Departure::decode(&good), Ok(example()));
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Departure::decode(&bad).ok().is_none_or(|it| it == example()), "bit {bit}");
        }
    }

    #[test]
    fn releases_with_and_without_the_checksum_read_each_others_files() {
        let former = serde_json::to_vec(&example()).expect("it encodes");
        assert_eq!(Departure::decode(&former), Ok(example()));
        assert_eq!(serde_json::from_str::<Departure>(&example().encode()).ok(), Some(example()));
    }
}
