//! Simulated disk that loses unsynced data. It replays recorded operations and produces the crash
//! images that a power cut may leave.
//!
//! Data isn't durable until its file is synced, and names aren't until their directory is synced.
//! Until then they are pending: they may survive or not, in part and in any order, because a disk
//! only guarantees atomic sector writes.

use crate::record::Op;
use rusd_testkit::rng::Rng;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bytes that a disk writes atomically.
const SECTOR: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Node {
    Directory,
    File(usize),
}

/// A change of a directory entry.
#[derive(Clone, Debug)]
enum DirChange {
    Add(PathBuf, Node),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl DirChange {
    fn concerns(&self, directory: &Path) -> bool {
        let within = |path: &Path| path.parent() == Some(directory);
        match self {
            Self::Add(path, _) | Self::Remove(path) => within(path),
            Self::Rename(from, to) => within(from) || within(to),
        }
    }

    fn removes(&self, directory: &Path) -> bool {
        matches!(self, Self::Remove(path) if directory.starts_with(path))
    }
}

#[derive(Clone, Debug)]
enum DataChange {
    Write(u64, Arc<[u8]>),
    SetLen(u64),
}

type Names = BTreeMap<PathBuf, Node>;

/// What is durable, and which changes are pending.
#[derive(Clone, Default)]
pub struct Disk {
    /// The names as the process sees them.
    current: Names,
    durable: Names,
    names: Vec<DirChange>,
    /// The durable contents of the files.
    files: Vec<Vec<u8>>,
    /// Pending changes of file contents (file, change), in the order in which they were made.
    data: Vec<(usize, DataChange)>,
}

/// What happens to the pending changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Nothing is lost, as when the process was killed.
    Nothing,
    /// All pending changes are lost.
    Everything,
    /// Files have their new length, but zeros where data was not synced.
    Zeros,
    /// The first changes survive, and the last of those is torn. The first names survive, too.
    Tail,
    /// The last changes survive.
    Head,
    /// Only the last sectors of the last change are lost: the newest insertion is gone, and what
    /// came just before it is there.
    End,
    /// Any of the changes survive; names survive in order.
    Some,
    /// Any sectors of any changes survive, and any names.
    Sectors,
}

/// The losses that every point is tested with.
pub const LOSSES: [Loss; 9] = [
    Loss::Nothing,
    Loss::Everything,
    Loss::Zeros,
    Loss::Tail,
    Loss::Head,
    // This is where a compaction can be cut between a copy and the frames that it replaces, so it
    // is tried twice.
    Loss::End,
    Loss::End,
    Loss::Some,
    Loss::Sectors,
];

impl Disk {
    /// A disk that durably holds the content of a directory.
    pub fn of(directory: &Path) -> Self {
        let mut disk = Self::default();
        let mut open = vec![PathBuf::new()];
        while let Some(below) = open.pop() {
            for entry in std::fs::read_dir(directory.join(&below)).expect("listable").flatten() {
                let path = below.join(entry.file_name());
                let node = if entry.path().is_dir() {
                    open.push(path.clone());
                    Node::Directory
                } else {
                    disk.files.push(std::fs::read(entry.path()).expect("readable"));
                    Node::File(disk.files.len() - 1)
                };
                disk.current.insert(path, node);
            }
        }
        disk.durable = disk.current.clone();
        disk
    }

    /// Applies the next recorded operation.
    pub fn apply(&mut self, op: &Op) {
        match op {
            Op::Mark(_) | Op::WriteBack(_) => {}
            Op::Create(path) => {
                self.files.push(Vec::new());
                self.name(DirChange::Add(path.clone(), Node::File(self.files.len() - 1)));
            }
            Op::Mkdir(path) => self.name(DirChange::Add(path.clone(), Node::Directory)),
            Op::Rename(from, to) => self.name(DirChange::Rename(from.clone(), to.clone())),
            Op::Remove(path) => self.name(DirChange::Remove(path.clone())),
            Op::Write(path, at, bytes) => {
                self.data.push((self.file(path), DataChange::Write(*at, bytes.clone())))
            }
            Op::SetLen(path, len) => self.data.push((self.file(path), DataChange::SetLen(*len))),
            Op::Sync(path) => {
                let synced = self.file(path);
                let files = &mut self.files;
                self.data.retain(|(file, change)| {
                    if *file == synced {
                        change.make(&mut files[*file], |_| true);
                    }
                    *file != synced
                });
            }
            Op::SyncDir(path) => {
                let durable = &mut self.durable;
                self.names.retain(|name| {
                    // A change that removed the same name earlier is made first; if it came later,
                    // it would remove what is made durable here.
                    let synced = name.concerns(path) || name.removes(path);
                    if synced {
                        make(name, durable);
                    }
                    !synced
                });
            }
        }
    }

    fn name(&mut self, name: DirChange) {
        make(&name, &mut self.current);
        self.names.push(name);
    }

    fn file(&self, path: &Path) -> usize {
        match self.current.get(path) {
            Some(Node::File(file)) => *file,
            other => panic!("{} is {other:?}, not a file", path.display()),
        }
    }

    /// Whether any change is pending, and could be lost now.
    pub fn has_pending(&self) -> bool {
        !self.data.is_empty() || !self.names.is_empty()
    }

    /// Writes what a power cut at this point leaves into `directory`.
    pub fn image(&self, loss: Loss, rng: &mut Rng, directory: &Path) {
        let mut names = self.durable.clone();
        let kept = self.kept_names(loss, rng);
        self.names
            .iter()
            .zip(kept)
            .filter(|(_, kept)| *kept)
            .for_each(|(name, _)| make(name, &mut names));
        // A name may be durable although its directory is not. It is lost with the directory.
        let lost = |path: &Path| {
            path.ancestors()
                .skip(1)
                .any(|above| !above.as_os_str().is_empty() && !names.contains_key(above))
        };
        let lost: Vec<PathBuf> = names.keys().filter(|path| lost(path)).cloned().collect();
        names.retain(|path, _| !lost.contains(path));
        let mut files: BTreeMap<usize, Vec<u8>> = BTreeMap::new();
        for node in names.values() {
            if let Node::File(file) = node {
                files.insert(*file, self.files[*file].clone());
            }
        }
        let split = rng.below(self.data.len() as u64 + 1) as usize;
        let torn = rng.below(1 << 20);
        for (at, (file, change)) in self.data.iter().enumerate() {
            let Some(content) = files.get_mut(file) else { continue };
            match loss {
                Loss::Nothing => change.make(content, |_| true),
                Loss::Everything => {}
                Loss::Zeros => change.lengthen(content),
                Loss::Tail if at < split => change.make(content, |_| true),
                Loss::Tail if at == split => {
                    change.make(content, |left| left > torn % change.sectors())
                }
                Loss::Head if at > split => change.make(content, |_| true),
                Loss::Head if at == split => {
                    change.make(content, |left| left < torn % change.sectors())
                }
                Loss::Tail | Loss::Head => {}
                Loss::End if at + 1 == self.data.len() => {
                    change.make(content, |left| left > torn % 4)
                }
                Loss::End => change.make(content, |_| true),
                Loss::Some if rng.below(2) == 0 => change.make(content, |_| true),
                Loss::Some => {}
                Loss::Sectors => change.make(content, |_| rng.below(2) == 0),
            }
        }
        write(&names, &files, directory);
    }

    /// Which changes of names survive. A journaling file system keeps them in order; only the worst
    /// case here doesn't.
    fn kept_names(&self, loss: Loss, rng: &mut Rng) -> Vec<bool> {
        let upto = rng.below(self.names.len() as u64 + 1) as usize;
        (0..self.names.len())
            .map(|at| match loss {
                Loss::Nothing => true,
                Loss::Everything => false,
                Loss::Sectors => rng.below(2) == 0,
                _ => at < upto,
            })
            .collect()
    }

    /// Writes the state after all operations into `directory`, to be compared with the real one.
    pub fn finished(&self, directory: &Path) {
        self.image(Loss::Nothing, &mut Rng::new(0), directory);
    }
}

/// Applies a change of a name, as far as the image has the file or directory that it concerns.
fn make(name: &DirChange, names: &mut Names) {
    match name {
        DirChange::Add(path, node) => {
            names.insert(path.clone(), *node);
        }
        DirChange::Rename(from, to) => {
            if let Some(node) = names.remove(from) {
                names.insert(to.clone(), node);
            }
        }
        // Removes the name and everything below it that is still there.
        DirChange::Remove(path) => names.retain(|known, _| !known.starts_with(path)),
    }
}

impl DataChange {
    /// Applies the sectors of this change that `keep` accepts. `keep` receives the number of
    /// sectors that follow.
    fn make(&self, content: &mut Vec<u8>, mut keep: impl FnMut(u64) -> bool) {
        match self {
            Self::SetLen(len) => {
                if keep(u64::MAX) {
                    content.resize(*len as usize, 0);
                }
            }
            Self::Write(at, bytes) => {
                let (begin, end) = (*at as usize, *at as usize + bytes.len());
                let mut from = begin;
                while from < end {
                    let upto = ((from / SECTOR + 1) * SECTOR).min(end);
                    if keep((end - upto).div_ceil(SECTOR) as u64) {
                        content.resize(content.len().max(upto), 0);
                        content[from..upto].copy_from_slice(&bytes[from - begin..upto - begin]);
                    }
                    from = upto;
                }
            }
        }
    }

    fn sectors(&self) -> u64 {
        match self {
            Self::SetLen(_) => 1,
            Self::Write(_, bytes) => bytes.len().div_ceil(SECTOR).max(1) as u64,
        }
    }

    fn lengthen(&self, content: &mut Vec<u8>) {
        let len = match self {
            Self::SetLen(len) => *len as usize,
            Self::Write(at, bytes) => content.len().max(*at as usize + bytes.len()),
        };
        content.resize(len, 0);
    }
}

/// Writes an image to `directory`, with holes where a file has only zeros.
fn write(names: &Names, files: &BTreeMap<usize, Vec<u8>>, directory: &Path) {
    use std::os::unix::fs::FileExt;
    // Comparing whole blocks is much faster than looking at each byte.
    static HOLE: [u8; 64 << 10] = [0; _];
    std::fs::create_dir_all(directory).expect("creatable");
    for (path, node) in names {
        let path = directory.join(path);
        match node {
            Node::Directory => std::fs::create_dir_all(path).expect("creatable"),
            Node::File(file) => {
                let content = &files[file];
                let out = std::fs::File::create(path).expect("creatable");
                out.set_len(content.len() as u64).expect("room");
                for (at, block) in content.chunks(HOLE.len()).enumerate() {
                    if !HOLE.starts_with(block) {
                        out.write_all_at(block, (at * HOLE.len()) as u64).expect("writable");
                    }
                }
            }
        }
    }
}
