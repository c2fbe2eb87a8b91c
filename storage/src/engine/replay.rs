//! The journals of earlier runs, at startup: verifies the frames that the Db refers to, and queues
//! the entries and the vote that the Db lacks. Also hands the writer thread the journal for this
//! run.
//!
//! | a file is found | the store |
//! |---|---|
//! | in `--wal-dir` or the member directory | owns it, and removes it once it is unused |
//! | only in a former directory | copies the frames that the state lacks, and purges the others |
//! | nowhere, or damaged | purges its frames if the state covers them, and else does not open |

use super::entries::EncodedLogFrame;
use super::files::{failed, is_out_of_space};
use super::journal::{
    DAMAGED_EXTENSION, Journal, JournalContents, JournalFile, JournalRef, RecordId, Reference,
    Retained, file_name, keep_damaged, read_file, remove_orphans,
};
use super::log::LogFrame;
use super::queue::Job;
use super::writer::Writer;
use super::{Engine, LogEntry, Options, Recovered, page_cache};
use crate::error::StorageError;
use crate::types::LogPosition;
use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file in the member directory that has the last run's `--wal-dir`.
pub(crate) const WAL_DIR_FILE: &str = "WAL_DIR";

/// The journals that a Db names or refers to.
pub struct EarlierJournals {
    mark: Option<JournalRef>,
    /// Where this store's own files are, in the order of the search.
    directories: Vec<PathBuf>,
    /// Where the last run had its files. The store does not own those, since it may be a copy.
    former_directory: PathBuf,
    /// By id, each with whether this store owns it.
    files: BTreeMap<u64, (Arc<JournalFile>, bool)>,
    /// Whether acknowledged entries were given up.
    is_incomplete: bool,
}

/// What becomes of a log some of whose retained frames are lost.
#[derive(Default)]
pub struct LogRepair {
    /// The new floor.
    pub floor: Option<LogPosition>,
    /// The frames that are removed from the end, oldest first.
    pub truncated: VecDeque<LogFrame>,
}

impl EarlierJournals {
    pub fn new(member_dir: &Path, options: &Options, mark: Option<JournalRef>) -> Self {
        let directories = options.journal_dir.iter().cloned().chain([member_dir.into()]).collect();
        let named = mark.as_ref().and_then(|mark| Some(mark.path.parent()?.to_owned()));
        let recorded = || std::fs::read_to_string(member_dir.join(WAL_DIR_FILE)).ok();
        let former_directory = named.or_else(|| recorded().map(PathBuf::from));
        Self {
            former_directory: former_directory
                .unwrap_or_else(|| options.journal_dir.as_deref().unwrap_or(member_dir).into()),
            mark,
            directories,
            files: BTreeMap::new(),
            is_incomplete: false,
        }
    }

    /// Finds a file, which may have been moved. A missing one is [`StorageError::JournalLost`].
    fn open(&mut self, id: u64, options: &Options) -> Result<Arc<JournalFile>, StorageError> {
        if let Some((file, _)) = self.files.get(&id) {
            return Ok(Arc::clone(file));
        }
        let name =
            self.mark.as_ref().filter(|mark| mark.id == id).and_then(|it| it.path.file_name());
        let name = name.map_or_else(|| file_name(id).into(), std::ffi::OsStr::to_owned);
        let own = self.directories.iter().map(|directory| directory.join(&name));
        // A start may have been interrupted after `keep_damaged`.
        let found = own
            .flat_map(|path| {
                [(path.clone(), true), (path.with_extension(DAMAGED_EXTENSION), false)]
            })
            .find(|(path, _)| path.exists());
        let (path, is_own) = found.unwrap_or_else(|| (self.former_directory.join(&name), false));
        let file = match JournalFile::open(&path, id, is_own && !options.read_only) {
            Ok(file) => Arc::new(file),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(StorageError::JournalLost { path, detail: error.to_string() });
            }
            // In use by another process, or not accessible.
            Err(error) => return Err(failed("read the journal", &path)(error)),
        };
        self.files.insert(id, (Arc::clone(&file), is_own));
        Ok(file)
    }

    /// Verifies the frames that have one of these `references`, by frame id. If some are lost,
    /// `frames` keeps only those that still form a log after the state, which ends at `applied`.
    pub fn resolve(
        &mut self,
        frames: &mut VecDeque<LogFrame>,
        references: &BTreeMap<u64, Reference>,
        applied: Option<LogPosition>,
        options: &Options,
    ) -> Result<LogRepair, StorageError> {
        let mut repair = LogRepair::default();
        let mut first_loss = None;
        for at in 0..frames.len() {
            let Some(reference) = references.get(&frames[at].id) else { continue };
            let frame = &mut frames[at];
            frame.bytes = reference.bytes;
            let is_applied = applied.is_some_and(|applied| applied.index >= frame.last.index);
            let error = match self.verify(frame, *reference, options) {
                Ok(retained) => {
                    // It cannot stay in that file, and a copy would take time and space.
                    let must_move = options.without_journal || !self.owns(reference.journal);
                    if is_applied && must_move && !options.read_only {
                        repair.floor = Some(frame.last);
                    }
                    frame.retained = Some(Arc::new(retained));
                    continue;
                }
                Err(error @ StorageError::JournalLost { .. }) => error,
                Err(error) => return Err(error),
            };
            if is_applied {
                repair.floor = Some(frame.last);
                first_loss.get_or_insert(error);
                continue;
            }
            self.give_up(error, options)?;
            // The log must not end before the state.
            repair.floor = applied.filter(|at| at.index >= frame.first.index).or(repair.floor);
            repair.truncated = frames.split_off(at);
            break;
        }
        if let Some(StorageError::JournalLost { path, detail }) = first_loss {
            let path = path.display();
            tracing::warn!(%path, detail, "a journal with applied entries is damaged or missing; purging them, nothing is lost");
        }
        if !references.is_empty() && !options.read_only {
            tracing::info!(frames = references.len(), "verified the log in retained journals");
        }
        Ok(repair)
    }

    fn verify(
        &mut self,
        frame: &LogFrame,
        reference: Reference,
        options: &Options,
    ) -> Result<Retained, StorageError> {
        let retained = Retained { file: self.open(reference.journal, options)?, reference };
        let ends =
            |entries: Vec<LogEntry>| Some((entries.first()?.position, entries.last()?.position));
        match retained.read().map(ends) {
            Ok(ends) if ends == Some((frame.first, frame.last)) => Ok(retained),
            Err(error) if !error.is_damage() => Err(error),
            _ => Err(StorageError::JournalLost {
                path: retained.file.path.clone(),
                detail: format!("entry {} cannot be read", frame.first.index),
            }),
        }
    }

    /// Fails with the loss of acknowledged writes, unless the operator accepts it.
    fn give_up(&mut self, error: StorageError, options: &Options) -> Result<(), StorageError> {
        if !options.without_journal {
            return Err(error);
        }
        tracing::warn!(%error, "continuing without the lost journal records");
        self.is_incomplete = true;
        Ok(())
    }

    /// Reads the previous run's journal and adds what the Db lacks to `recovered` and to the
    /// engine's queue. `last_durable` is the newest record noted in `SYNCED`.
    pub fn replay(
        &mut self,
        engine: &Engine,
        last_durable: Option<RecordId>,
        recovered: &mut Recovered,
    ) -> Result<(), StorageError> {
        let Some(mark) = self.mark.clone() else { return Ok(()) };
        let options = &engine.shared().options;
        let file = match self.open(mark.id, options) {
            Err(error @ StorageError::JournalLost { .. }) => return self.give_up(error, options),
            opened => opened?,
        };
        // Copying large frames would need time, and space that a full disk lacks.
        let retains = engine.shared().directory.format().has_references()
            && self.files[&mark.id].1
            && !options.read_only;
        if retains {
            // The last record may never have reached the disk, and the Db is about to refer to it.
            let synced = page_cache::sync_and_invalidate(&file.file, file.directory());
            synced.map_err(failed("sync", &file.path))?;
        }
        let mut found = read_file(&file, &mark, last_durable, options.without_sync);
        if let Some(detail) = found.lost.take() {
            self.give_up(StorageError::JournalLost { path: file.path.clone(), detail }, options)?;
        }
        // Such a gap is also left by a start that has accepted a loss, and was then interrupted.
        let Some(detail) = queue_missing(engine, found, retains.then_some(&file), recovered) else {
            return Ok(());
        };
        self.give_up(StorageError::JournalLost { path: file.path.clone(), detail }, options)
    }

    /// Whether the store removes this file once it is unused. It keeps the files of an incomplete
    /// log, in case the matching disk turns up.
    fn owns(&self, id: u64) -> bool {
        !self.is_incomplete && self.files.get(&id).is_some_and(|(_, is_own)| *is_own)
    }

    /// Gives the writer the files that this store owns, and removes their spares.
    pub fn hand_over(
        self,
        member_dir: &Path,
        writer: &mut Writer,
    ) -> Result<Handover, StorageError> {
        let ids: Vec<u64> = self.files.keys().copied().collect();
        let (own, foreign): (Vec<u64>, Vec<u64>) = ids.iter().partition(|id| self.owns(**id));
        if self.is_incomplete {
            // Once the Db stops naming a journal, it counts as an orphan.
            keep_damaged(member_dir)?;
        }
        // The member directory is locked, so its files cannot belong to another process.
        remove_orphans(member_dir, &ids, None);
        if let Some(directory) = &writer.shared.options.journal_dir {
            remove_orphans(directory, &ids, Some(&own));
        }
        for (file, _) in foreign.iter().map(|id| &self.files[id]).filter(|_| !self.is_incomplete) {
            let path = file.path.display();
            tracing::info!(%path, "copying a journal from a former --wal-dir; the file is not removed");
        }
        own.iter().for_each(|id| writer.pool.adopt(Arc::clone(&self.files[id].0)));
        writer.publish_journal_usage();
        let named = self.mark.as_ref().and_then(|mark| self.files.get(&mark.id));
        writer.replayed = named.map(|(file, _)| Arc::clone(file));
        Ok(Handover { foreign, has_any: self.mark.is_some() || !ids.is_empty() })
    }
}

/// What is left to do once the writer runs.
pub struct Handover {
    /// The files that this store does not own.
    foreign: Vec<u64>,
    has_any: bool,
}

impl Handover {
    /// Waits until the Db names no journal, and refers only to files that this store owns.
    pub fn finish(self, engine: &Engine) -> Result<(), StorageError> {
        if !self.has_any {
            engine.shared().directory.clear_journal_flag(false);
            return Ok(());
        }
        for id in self.foreign {
            engine.run(|done| Job::Absorb(id, done))?;
        }
        use_journal(engine, None)
    }
}

/// Queues what the Db lacks. Whole frames stay in the file if it is `retaining`. Returns why the
/// later entries could not be queued, if some could not.
fn queue_missing(
    engine: &Engine,
    found: JournalContents,
    retaining: Option<&Arc<JournalFile>>,
    recovered: &mut Recovered,
) -> Option<String> {
    recovered.vote = found.vote.or(recovered.vote.take());
    if let Some(vote) = &recovered.vote {
        engine.save_vote(vote.clone(), Box::new(|_| ()));
    }
    let (mut replayed, mut gap) = (0, None);
    for item in found.items {
        let Some(mut entries) = item.entries() else {
            gap = Some("a frame is malformed".into());
            break;
        };
        let whole = entries.len();
        let next = recovered.last.map(|last| last.index + 1);
        entries.retain(|entry| next.is_none_or(|next| entry.position.index >= next));
        let Some((first, last)) = entries.first().zip(entries.last()) else { continue };
        let (first, last) = (first.position, last.position);
        if let Some(next) = next.filter(|next| *next != first.index) {
            gap = Some(format!("found entry {} where entry {next} was expected", first.index));
            break;
        }
        recovered.last = Some(last);
        replayed += entries.len();
        let retained = retaining.filter(|_| entries.len() == whole).and_then(|file| {
            Some(Arc::new(Retained { file: Arc::clone(file), reference: item.reference(file.id)? }))
        });
        let Some(retained) = retained else {
            engine.append(entries, Box::new(|_| ()));
            continue;
        };
        let job = engine.extend_log(&entries);
        let plain_bytes = entries.iter().map(|entry| entry.body.len()).sum();
        let frame = EncodedLogFrame { first, last, plain_bytes, parts: Vec::new() };
        engine.push(Job::LogFrames(vec![frame], vec![retained]));
        engine.push(Job::Append(Vec::new(), job, Box::new(|_| ())));
    }
    if !engine.shared().options.read_only {
        tracing::info!(entries = replayed, "replaying the journal");
    }
    recovered.committed = found.committed.max(recovered.committed).min(recovered.last);
    if let Some(committed) = recovered.committed {
        engine.save_committed(committed);
    }
    gap
}

/// Hands the writer thread a new journal, or none, and waits until it is in effect.
fn use_journal(engine: &Engine, journal: Option<Journal>) -> Result<(), StorageError> {
    engine.run(|done| Job::Journal(journal.map(Box::new), done))
}

impl Engine {
    /// Creates a journal in `directory` and logs further appends to it. It blocks. The upper 40
    /// bits of `id` distinguish its files from those of other members and earlier runs. If that
    /// disk is full, the Db is synced on every write.
    ///
    /// # Errors
    /// The directory is unusable, or an I/O error.
    pub fn enable_journal(&self, directory: &Path, id: u64) -> Result<(), StorageError> {
        self.shared().journal_ids.begin_with(id);
        self.create_journal(directory, id)
    }

    pub(super) fn create_journal(&self, directory: &Path, id: u64) -> Result<(), StorageError> {
        match Journal::create(directory, id) {
            Ok(journal) => use_journal(self, Some(journal)),
            Err(error) if is_out_of_space(&error) => {
                let path = directory.display();
                tracing::warn!(%path, %error, "no space for the journal; syncing the database on every write until restart");
                Ok(())
            }
            Err(error) => Err(failed("create the journal in", directory)(error)),
        }
    }
}
