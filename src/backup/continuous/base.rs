//! Bases: the whole state at one position. A base is a `BaseHead`, followed by a snapshot file in
//! etcd's format.

use super::names::Object;
use super::segment::upload_failed;
use super::{Archive, ArchiveError};
use crate::backup::contents::ContentsError;
use crate::backup::export::{Export, ExportError};
use prost::Message;
use rusd_etcdfiles::bolt::DigestWriter;
use rusd_etcdfiles::bolt::read::{Database, Lock};
use rusd_etcdfiles::bolt::write::WriteError;
use rusd_storage::command::state::Image;
use rusd_storage::transfer::PinnedState;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::Path;

/// What a snapshot file lacks.
#[derive(Clone, PartialEq, Message)]
pub(super) struct BaseHead {
    /// Everything but the keys, including the limits.
    #[prost(message, optional, tag = "1")]
    pub image: Option<Image>,
    /// The Raft term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The size of the snapshot file.
    #[prost(uint64, tag = "3")]
    pub file_bytes: u64,
}

impl Archive {
    /// Uploads a base, and returns its size.
    ///
    /// # Errors
    /// The upload failed, or `is_wanted` returned false.
    pub fn upload_base(
        &self,
        object: &Object,
        state: PinnedState,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<u64, ArchiveError> {
        let image = Some(Image { feed: None, ..state.image.clone() });
        let term = state.applied.unwrap_or_default().term;
        let export = Export::measure(state, is_wanted)?;
        let mut out = self.create(&object.name())?;
        out.message(&BaseHead { image, term, file_bytes: export.bytes() })
            .map_err(upload_failed)?;
        let out = export.write(DigestWriter::new(out)).map_err(|error| match error {
            ExportError::Write(WriteError::Io(error)) => upload_failed(error),
            error => error.into(),
        })?;
        drop(export);
        out.seal().and_then(|out| out.finish()).map_err(upload_failed)?.finish()
    }

    /// Downloads a base into a file without a name in `scratch`.
    pub(super) fn download_base(
        &self,
        base: &Object,
        scratch: &Path,
    ) -> Result<(BaseHead, Database), ArchiveError> {
        let mut opener = self.read(vec![base.listed()])?;
        let head: BaseHead = opener.head()?;
        self.check_space(scratch, head.file_bytes)?;
        let failed = ArchiveError::file("write a temporary file in", scratch);
        let mut file = tempfile::tempfile_in(scratch).map_err(&failed)?;
        while let Some(bytes) = opener.bytes()? {
            file.write_all(&bytes).map_err(&failed)?;
        }
        Ok((head, open_unnamed(&file)?))
    }
}

/// Opens a database whose file has no name, and so is removed even if the process is killed.
pub(super) fn open_unnamed(file: &std::fs::File) -> Result<Database, ContentsError> {
    Ok(Database::open(Path::new(&format!("/dev/fd/{}", file.as_raw_fd())), Lock::Shared)?)
}
