// SPDX-License-Identifier: Apache-2.0
//! A node's disk. It fills up, it damages files, and a power cut loses or tears what was not synced.
//!
//! Writes to a file survive in any combination until that file is synced. Changes of names survive in their order, as with a
//! journaling file system, and for certain only up to the last one in a directory that was synced.

mod content;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use corqtt_port::doubles::Dice;
use corqtt_port::files::{File, FileSystem, Kind, Open};

use crate::lock;
use content::Content;

const BLOCK_BYTES: u64 = 4096;
/// The free space of a disk that nothing else fills.
const PLENTY_BYTES: u64 = 1 << 40;

/// The number of the file at each path; `None` for a directory.
type Names = BTreeMap<PathBuf, Option<usize>>;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Crash {
    /// The kernel keeps what was written, and may still lose it later.
    Kill,
    PowerCut,
}

/// What damage does to a file.
#[derive(Clone, Copy, Debug)]
pub(super) enum Harm {
    Bit,
    Zeros,
    Cut,
    Delete,
}

/// How much room another program leaves on the disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) bytes: u64,
    /// The program also takes all that the broker frees.
    pub(super) is_shrinking: bool,
}

#[derive(Clone, Debug, Default)]
struct State {
    names: Names,
    /// The names that a power cut leaves for certain.
    durable: Names,
    /// The names after each later change, with the directories that it has changed.
    journal: Vec<(Names, [PathBuf; 2])>,
    files: BTreeMap<usize, Content>,
    locked: BTreeSet<usize>,
    room: Option<Room>,
    /// The process crashes after so many more changes.
    fuse: Option<(u64, Crash, Dice)>,
    /// What that crash has left. The process goes on until the end of its turn, but nothing of that counts.
    remains: Option<Box<Self>>,
}

/// The disk as one process has it. The next process gets a copy, which this one's last moves cannot touch.
#[derive(Debug, Default)]
pub(super) struct Disk(Arc<Mutex<State>>);

impl Disk {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// What is left if the process ends now, or what was left when it crashed.
    pub(super) fn after(&self, crash: Crash, dice: &mut Dice) -> Self {
        let state = self.state();
        let mut left = state
            .remains
            .as_deref()
            .unwrap_or(&state)
            .after(crash, dice);
        (left.room, left.fuse) = (state.room, state.fuse.clone());
        Self(Arc::new(Mutex::new(left)))
    }

    /// Makes the process crash in the middle of its work, after so many more changes. A process that ends sooner
    /// passes that on to the next one.
    pub(super) fn crash_after(&self, fuse: Option<(u64, Crash, Dice)>) {
        self.state().fuse = fuse;
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.state().remains.is_some()
    }

    /// `None` frees the disk.
    pub(super) fn set_room(&self, room: Option<Room>) {
        self.state().room = room;
    }

    pub(super) fn files_with_bytes(&self) -> Vec<PathBuf> {
        let state = self.state();
        let has_bytes =
            |file: &Option<usize>| file.is_some_and(|number| state.files[&number].has_bytes());
        let found = state.names.iter().filter(|(_, file)| has_bytes(file));
        found.map(|(path, _)| path.clone()).collect()
    }

    /// Damages one of [`Self::files_with_bytes`] for good.
    pub(super) fn harm(&self, path: &Path, harm: Harm, dice: &mut Dice) {
        let mut state = self.state();
        match (harm, state.names[path]) {
            (Harm::Delete, _) | (_, None) => {
                let State {
                    names,
                    durable,
                    journal,
                    ..
                } = &mut *state;
                let later = journal.iter_mut().map(|(names, _)| names);
                later
                    .chain([names, durable])
                    .for_each(|names| _ = names.remove(path));
            }
            (harm, Some(number)) => state.file(number).harm(harm, dice),
        }
    }

    pub(super) fn is_filled(&self) -> bool {
        self.state().room.is_some()
    }
}

impl State {
    fn after(&self, crash: Crash, dice: &mut Dice) -> Self {
        let mut left = Self {
            names: self.names.clone(),
            durable: self.durable.clone(),
            journal: self.journal.clone(),
            files: self.files.clone(),
            ..Self::default()
        };
        if crash == Crash::PowerCut {
            left.commit_names(dice.roll() as usize % (self.journal.len() + 1));
            left.journal.clear();
            left.names = left.durable.clone();
            let used: BTreeSet<_> = left.names.values().flatten().collect();
            left.files.retain(|number, _| used.contains(number));
            left.files
                .values_mut()
                .for_each(|file| file.lose_power(dice));
        }
        left
    }

    /// Called before each change.
    fn burn_fuse(&mut self) {
        match self.fuse.take() {
            Some((0, crash, mut dice)) => {
                log::info!("{crash:?} in the middle of a write");
                self.remains = Some(Box::new(self.after(crash, &mut dice)));
            }
            fuse => self.fuse = fuse.map(|(changes, crash, dice)| (changes - 1, crash, dice)),
        }
    }

    fn commit_names(&mut self, changes: usize) {
        if let Some((names, _)) = self.journal.drain(..changes).next_back() {
            self.durable = names;
        }
    }

    fn change_names(&mut self, paths: [&Path; 2], change: impl FnOnce(&mut Names)) {
        self.burn_fuse();
        change(&mut self.names);
        let directories = paths.map(|path| path.parent().unwrap_or(path).to_owned());
        self.journal.push((self.names.clone(), directories));
    }

    fn find(&self, path: &Path) -> io::Result<Option<usize>> {
        let root = path.parent().is_none().then_some(None);
        let found = self.names.get(path).copied().or(root);
        found.ok_or_else(|| ErrorKind::NotFound.into())
    }

    /// The path itself, and all below it.
    fn tree(&self, path: &Path) -> Vec<PathBuf> {
        let all = self.names.keys().filter(|name| name.starts_with(path));
        all.cloned().collect()
    }

    fn create(&mut self, path: &Path, is_file: bool) -> io::Result<Option<usize>> {
        self.find(path.parent().unwrap_or(path))?;
        if self.find(path).is_ok() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        // only a directory takes a block of its own
        self.take_room(if is_file { 0 } else { BLOCK_BYTES })?;
        let file = is_file.then(|| self.files.last_key_value().map_or(0, |(last, _)| last + 1));
        self.files
            .extend(file.map(|number| (number, Content::default())));
        self.change_names([path; 2], |names| _ = names.insert(path.to_owned(), file));
        Ok(file)
    }

    fn remove(&mut self, path: &Path) -> io::Result<()> {
        let found = self.find(path)?;
        if self.tree(path).len() > 1 {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        self.change_names([path; 2], |names| _ = names.remove(path));
        self.free_room(found.map_or(BLOCK_BYTES, |number| self.files[&number].allocated));
        Ok(())
    }

    fn take_room(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(room) = &mut self.room {
            room.bytes = room
                .bytes
                .checked_sub(bytes)
                .ok_or(ErrorKind::StorageFull)?;
        }
        Ok(())
    }

    fn free_room(&mut self, bytes: u64) {
        if let Some(room) = self.room.as_mut().filter(|room| !room.is_shrinking) {
            room.bytes += bytes;
        }
    }

    fn file(&mut self, number: usize) -> &mut Content {
        self.files.get_mut(&number).expect("an open file stays")
    }

    fn allocate(&mut self, number: usize, end: u64) -> io::Result<()> {
        let more = end
            .next_multiple_of(BLOCK_BYTES)
            .saturating_sub(self.file(number).allocated);
        self.take_room(more)?;
        self.file(number).allocated += more;
        Ok(())
    }

    fn set_len(&mut self, number: usize, bytes: u64) {
        self.burn_fuse();
        let file = self.file(number);
        file.set_len(bytes);
        let freed = file
            .allocated
            .saturating_sub(bytes.next_multiple_of(BLOCK_BYTES));
        file.allocated -= freed;
        self.free_room(freed);
    }
}

/// A path without `..`.
fn plain(path: &Path) -> &Path {
    let above = path.parent().and_then(Path::parent);
    above.filter(|_| path.ends_with("..")).unwrap_or(path)
}

impl FileSystem for Disk {
    fn open(&self, path: &Path, how: Open) -> io::Result<Box<dyn File>> {
        let mut state = self.state();
        let found = match state.find(path) {
            Err(_) if matches!(how, Open::Create | Open::Truncate) => state.create(path, true),
            found => found,
        };
        let number = found?.ok_or(ErrorKind::IsADirectory)?;
        if how == Open::Truncate {
            state.set_len(number, 0);
        }
        Ok(Box::new(OpenFile(self.0.clone(), number)))
    }

    fn kind(&self, path: &Path) -> io::Result<Kind> {
        let state = self.state();
        Ok(state
            .find(path)?
            .map_or(Kind::Directory, |number| Kind::File {
                bytes: state.files[&number].bytes(),
            }))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        let state = self.state();
        state.find(directory)?;
        let inside = state
            .names
            .keys()
            .filter(|path| path.parent() == Some(directory));
        Ok(inside
            .filter_map(|path| path.file_name().map(Into::into))
            .collect())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.state().create(path, false).map(drop)
    }

    fn create_private_dirs(&self, path: &Path) -> io::Result<()> {
        let missing: Vec<_> = path.ancestors().filter(|path| !self.exists(path)).collect();
        missing
            .into_iter()
            .try_rfold((), |(), path| self.create_dir(path))
    }

    fn make_private(&self, path: &Path) -> io::Result<()> {
        self.kind(path).map(drop)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.find(from)?;
        if state.tree(to).len() > 1 {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        let moved = state.tree(from);
        state.change_names([from, to], |names| {
            for path in moved {
                let below = path.strip_prefix(from).expect("it is in the tree");
                let file = names.remove(&path).expect("it was listed");
                names.insert(to.components().chain(below.components()).collect(), file);
            }
        });
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.state().remove(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.state().remove(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.find(path)?;
        let tree = state.tree(path);
        tree.iter().try_rfold((), |(), path| state.remove(path))
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let (mut state, path) = (self.state(), plain(path));
        state.find(path)?;
        state.burn_fuse();
        let mut changes = state.journal.iter();
        let last = changes.rposition(|(_, changed)| changed.iter().any(|other| other == path));
        state.commit_names(last.map_or(0, |last| last + 1));
        Ok(())
    }

    fn free_bytes(&self, _: &Path) -> Option<u64> {
        Some(self.state().room.map_or(PLENTY_BYTES, |room| room.bytes))
    }
}

#[derive(Debug)]
struct OpenFile(Arc<Mutex<State>>, usize);

impl File for OpenFile {
    fn bytes(&self) -> io::Result<u64> {
        Ok(lock(&self.0).file(self.1).bytes())
    }

    fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        lock(&self.0).file(self.1).read(into, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = lock(&self.0);
        state.burn_fuse();
        let allocated = state.allocate(self.1, offset + bytes.len() as u64);
        // a write that does not fit still fills the blocks that the file has
        let file = state.file(self.1);
        let fitting = file.allocated.saturating_sub(offset) as usize;
        file.write(&bytes[..bytes.len().min(fitting)], offset);
        allocated
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        lock(&self.0).set_len(self.1, bytes);
        Ok(())
    }

    fn allocate(&self, offset: u64, bytes: u64, keeps_size: bool) -> io::Result<()> {
        let (mut state, end) = (lock(&self.0), offset + bytes);
        state.allocate(self.1, end)?;
        if !keeps_size && state.file(self.1).bytes() < end {
            state.set_len(self.1, end);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = lock(&self.0);
        state.burn_fuse();
        state.file(self.1).sync();
        Ok(())
    }

    fn try_lock(&self) -> io::Result<()> {
        let is_free = lock(&self.0).locked.insert(self.1);
        is_free
            .then_some(())
            .ok_or_else(|| ErrorKind::WouldBlock.into())
    }

    fn unlock(&self) -> io::Result<()> {
        lock(&self.0).locked.remove(&self.1);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a power cut can leave of `/d/f`, over many draws.
    fn outcomes(disk: &Disk) -> BTreeSet<Option<Vec<u8>>> {
        let read = |disk: Disk| {
            let file = disk.open(Path::new("/d/f"), Open::Read).ok()?;
            let mut bytes = vec![0; file.bytes().ok()? as usize];
            file.read_exact_at(&mut bytes, 0).ok().map(|()| bytes)
        };
        let left = |seed| disk.after(Crash::PowerCut, &mut Dice::new(seed));
        (0..200).map(left).map(read).collect()
    }

    #[test]
    fn a_power_cut_keeps_only_what_was_synced_for_certain() -> io::Result<()> {
        let disk = Disk::default();
        disk.create_dir(Path::new("/d"))?;
        let file = disk.open(Path::new("/d/f"), Open::Create)?;
        file.write_all_at(b"a", 0)?;
        file.sync()?;
        assert_eq!(outcomes(&disk), [None, Some(b"a".to_vec())].into());

        disk.sync_directory(Path::new("/d"))?;
        file.write_all_at(b"bc", 1)?;
        file.write_all_at(b"d", 3)?;
        let left = outcomes(&disk);
        for possible in [&b"a"[..], b"ab", b"a\0\0d", b"abcd"] {
            assert!(left.contains(&Some(possible.to_vec())), "{possible:?}");
        }
        assert!(
            left.iter()
                .all(|bytes| bytes.as_ref().is_some_and(|bytes| bytes[0] == b'a'))
        );
        Ok(())
    }

    #[test]
    fn a_full_disk_takes_only_what_is_allocated() -> io::Result<()> {
        let disk = Disk::default();
        let file = disk.open(Path::new("/f"), Open::Create)?;
        file.allocate(0, BLOCK_BYTES, true)?;
        disk.set_room(Some(Room {
            bytes: 0,
            is_shrinking: false,
        }));
        file.write_all_at(&[1; BLOCK_BYTES as usize], 0)?;
        let refused = file.write_all_at(&[1], BLOCK_BYTES).expect_err("no room");
        assert_eq!(refused.kind(), ErrorKind::StorageFull);
        disk.remove_file(Path::new("/f"))?;
        assert_eq!(disk.free_bytes(Path::new("/")), Some(BLOCK_BYTES));
        Ok(())
    }
}
