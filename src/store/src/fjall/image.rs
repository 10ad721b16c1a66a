// SPDX-License-Identifier: Apache-2.0
//! Creates a database by copying an empty one.
//!
//! fjall creates one keyspace after the other, with 18 syncs each. `empty.image` has the files that result, and these can be
//! synced all at once. A test compares the image with what fjall creates, and writes it anew if `UPDATE_IMAGE` is set.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::{io, thread};

/// Relative paths in postcard's encoding, parents first. A directory has no content.
type Image<'a> = Vec<(&'a str, Option<&'a [u8]>)>;

const EMPTY: &[u8] = include_bytes!("empty.image");
/// The disk serves simultaneous syncs with one flush of its cache.
const SYNC_THREADS: usize = 12;

/// Creates the directory `database`, and syncs all that is in it.
pub(super) fn create(database: &Path) -> io::Result<()> {
    let image: Image<'_> = postcard::from_bytes(EMPTY).map_err(io::Error::other)?;
    fs::create_dir_all(database)?;
    let mut paths = vec![database.to_owned()];
    for (name, content) in image {
        let path = database.join(name);
        match content {
            Some(bytes) => fs::write(&path, bytes)?,
            None => fs::create_dir(&path)?,
        }
        paths.push(path);
    }
    sync_together(&paths)
}

fn sync_together(paths: &[PathBuf]) -> io::Result<()> {
    let sync = |part: &[PathBuf]| {
        part.iter()
            .try_for_each(|path| File::open(path)?.sync_all())
    };
    thread::scope(|scope| {
        let parts = paths.chunks(paths.len().div_ceil(SYNC_THREADS));
        let spawn = |part| thread::Builder::new().spawn_scoped(scope, move || sync(part));
        let threads: Vec<_> = parts.map(spawn).collect::<io::Result<_>>()?;
        (threads.into_iter()).try_for_each(|thread| thread.join().expect("a sync does not panic"))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use fjall::{AbstractTree, Database};
    use lsm_tree::{Guard, SeqNo, SequenceNumberCounter};

    use super::super::options::table_options;
    use super::*;
    use crate::engine::Table;

    /// fjall's own keyspace, with the name, id and options of each other one.
    const CATALOGUE: &str = "keyspaces/0";

    fn files(root: &Path) -> BTreeMap<String, Option<Vec<u8>>> {
        let (mut files, mut directories) = (BTreeMap::new(), vec![root.to_owned()]);
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).expect("a directory") {
                let path = entry.expect("an entry").path();
                let name = path.strip_prefix(root).expect("it is below").display();
                files.insert(name.to_string(), fs::read(&path).ok());
                directories.extend(path.is_dir().then_some(path));
            }
        }
        files
    }

    /// The names of the files and the catalogue's rows. The files' bytes have times and fjall's patch version in them.
    fn description(database: &Path) -> (Vec<String>, Vec<fjall::KvPair>) {
        let names = files(database).into_keys();
        let names = names.filter(|name| !name.starts_with(CATALOGUE));
        let counter = SequenceNumberCounter::default;
        let config = lsm_tree::Config::new(database.join(CATALOGUE), counter(), counter());
        let rows = config.open().expect("it opens").iter(SeqNo::MAX, None);
        let rows = rows.map(|row| row.into_inner().expect("a row"));
        (names.collect(), rows.collect())
    }

    #[test]
    fn the_image_is_what_fjall_creates() {
        let directory = tempfile::tempdir().expect("a directory");
        let [created, copied] = ["created", "copied"].map(|name| directory.path().join(name));
        let database = Database::builder(&created).open().expect("it opens");
        for table in Table::ALL {
            let keyspace = database.keyspace(table.name(), || table_options(table));
            keyspace.expect("there is room");
        }
        drop(database);
        // opening it again deletes replaced files, and cuts the preallocated zeros off the journal
        drop(Database::builder(&created).open().expect("it opens"));
        if std::env::var_os("UPDATE_IMAGE").is_some() {
            let image = postcard::to_vec(&files(&created)).expect("it has an encoding");
            let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/fjall/empty.image");
            return fs::write(path, image).expect("the tree is writable");
        }
        create(&copied).expect("there is room");
        let expected = description(&created);
        assert!(expected.1.len() > Table::ALL.len());
        assert!(
            description(&copied) == expected,
            "run this test with UPDATE_IMAGE=1"
        );
    }
}
