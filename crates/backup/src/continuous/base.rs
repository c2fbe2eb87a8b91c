//! Bases: the whole state at one position. A base is a `BaseHead`, followed by a snapshot file in
//! etcd's format.

use super::names::Object;
use super::segment::upload_failed;
use super::{Archive, ArchiveError};
use prost::Message;
use rusd_etcdfiles::bolt::write::WriteError;
use rusd_etcdfiles::bolt::{DigestWriter, scan};
use rusd_etcdfiles::schema;
use rusd_snapshot::contents;
use rusd_snapshot::export::{Export, ExportError, Exportable};
use rusd_storage::Record;
use rusd_storage::command::state::Image;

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
        state: impl Exportable,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<u64, ArchiveError> {
        let image = Some(Image { feed: None, ..state.summary().image.clone() });
        let term = state.summary().applied.term;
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

    pub(super) fn base_head(&self, base: &Object) -> Result<BaseHead, ArchiveError> {
        self.read([*base])?.head()
    }

    /// Streams the records of a base, in revision order.
    pub(super) fn read_base(
        &self,
        base: &Object,
        visit: &mut dyn FnMut(Record) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let mut opener = self.read([*base])?;
        let head: BaseHead = opener.head()?;
        // A leaf does not name its bucket. Besides a record's key, only the name of a user or role
        // can look like a revision. Those come early: after the alarms and two settings of auth.
        let mut leading = head.image.map_or(0, |Image { alarms, auth, .. }| {
            alarms.len() + auth.map_or(0, |auth| 2 + auth.roles.len() + auth.users.len())
        });
        let take = |bytes| opener.take_content(bytes);
        let scanned = scan(head.file_bytes, take, |key, value| {
            if leading > 0 {
                leading -= 1;
            } else if schema::Revision::decode(&key).is_some() {
                visit(contents::decode(&key, value)?)?;
            }
            Ok(())
        });
        scanned.map_err(|error| match error {
            ArchiveError::Contents(_) => opener.corrupt("its database is invalid"),
            error => error,
        })?;
        while opener.bytes()?.is_some() {}
        Ok(())
    }
}
