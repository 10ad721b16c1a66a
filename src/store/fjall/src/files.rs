// SPDX-License-Identifier: Apache-2.0
//! Verifies the files of a fjall database, without fjall.
//!
//! fjall checks a block or a blob when it reads one. It does not check its manifests, and takes a keyspace without one for an
//! unfinished one and deletes it.
//!
//! ```text
//!   keyspaces/N/current     the manifest's number u64 | its checksum u128 | 0         (integers are little endian)
//!   keyspaces/N/vNUMBER     the manifest, with the number and checksum of each file below
//!   keyspaces/N/tables/ID   blocks of keys and small values
//!   keyspaces/N/blobs/ID    large values
//! ```

use std::fs::{self, File};
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};

use corqtt_port::integrity::{BitMender, Scan, damaged, unreadable};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::journal;
use super::names::{BLOBS, KEYSPACES, TABLES, numbered};

const READ_BYTES: usize = 256 << 10;

/// A file that a manifest lists.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) path: PathBuf,
    checksum: u128,
    pub(super) is_blob: bool,
}

/// The files of a keyspace. With a `mender`, a wrong bit in the manifest is corrected.
pub(super) fn listed(keyspace: &Path, mender: Option<&mut BitMender>) -> io::Result<Vec<Listed>> {
    let read = |path: &Path| fs::read(path).map_err(|error| unreadable(path, error));
    let current = keyspace.join("current");
    let named = read(&current)?;
    let mut fields = &named[..];
    let (Some(number), Some(checksum)) = (take(&mut fields), take(&mut fields)) else {
        return Err(damaged(&current, "it is too short"));
    };
    let path = keyspace.join(format!("v{}", u64::from_le_bytes(number)));
    let is_intact = |bytes: &[u8]| xxh3_128(bytes) == u128::from_le_bytes(checksum);
    let manifest = read(&path).and_then(|mut manifest| {
        let is_intact = match mender {
            Some(mender) => mender.mend(&mut manifest, is_intact),
            None => is_intact(&manifest),
        };
        let files = is_intact.then(|| parse(keyspace, &manifest)).flatten();
        files.ok_or_else(|| damaged(&path, "it does not match its checksum in the file current"))
    });
    match manifest {
        // an open database has moved on to the next manifest
        Err(_) if read(&current)? != named => listed(keyspace, None),
        manifest => manifest,
    }
}

fn take<const BYTES: usize>(bytes: &mut &[u8]) -> Option<[u8; BYTES]> {
    bytes.split_off(..BYTES)?.try_into().ok()
}

fn parse(keyspace: &Path, manifest: &[u8]) -> Option<Vec<Listed>> {
    let archive = sfa::Reader::from_reader(&mut Cursor::new(manifest)).ok()?;
    let section = |name: &[u8]| manifest.get(archive.toc().section(name)?.pos() as usize..);
    let mut files = Vec::new();
    let mut list = |bytes: &mut &[u8], is_blob: bool| {
        let directory = keyspace.join(if is_blob { BLOBS } else { TABLES });
        for _ in 0..u32::from_le_bytes(take(bytes)?) {
            let (id, [_kind], checksum) = (take(bytes)?, take(bytes)?, take(bytes)?);
            // a table's entry ends with an offset for its sequence numbers, which only bulk imports use
            bytes.split_off(..if is_blob { 0 } else { 8 })?;
            files.push(Listed {
                path: directory.join(u64::from_le_bytes(id).to_string()),
                checksum: u128::from_le_bytes(checksum),
                is_blob,
            });
        }
        Some(())
    };
    let mut levels = section(b"tables")?;
    for _level in 0..*levels.split_off_first()? {
        for _run in 0..*levels.split_off_first()? {
            list(&mut levels, false)?;
        }
    }
    list(&mut section(b"blob_files")?, true)?;
    Some(files)
}

impl Listed {
    /// Returns whether the file matches its checksum.
    fn is_intact(&self, scan: &mut Scan) -> io::Result<bool> {
        let failed = |error| unreadable(&self.path, error);
        let mut file = File::open(&self.path).map_err(failed)?;
        let (mut hasher, mut buffer) = (Xxh3Default::new(), vec![0; READ_BYTES]);
        scan.evict(&file, 0, 0);
        while let bytes @ 1.. = file.read(&mut buffer).map_err(failed)? {
            hasher.update(&buffer[..bytes]);
            scan.count(bytes)?;
        }
        scan.evict(&file, 0, 0);
        Ok(hasher.digest128() == self.checksum)
    }

    fn mismatch(&self) -> io::Error {
        damaged(&self.path, "it fails its checksum")
    }
}

/// The keyspaces that fjall has finished creating, or that have data.
fn keyspaces(database: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for (id, path) in numbered(&database.join(KEYSPACES), "")? {
        let has_tables = !numbered(&path.join(TABLES), "")?.is_empty();
        all.extend((id == 0 || has_tables || path.join("current").exists()).then_some(path));
    }
    Ok(all)
}

/// Without this file fjall would create a new database.
fn verify_version(database: &Path) -> io::Result<()> {
    let path = database.join("version");
    match fs::read(&path).map_err(|error| unreadable(&path, error))? == journal::MAGIC {
        true => Ok(()),
        false => Err(damaged(&path, "it names another format")),
    }
}

/// Checks the manifests of a closed database, and its table files if they take at most `table_bytes_max`.
pub fn verify_before_open(database: &Path, table_bytes_max: u64) -> io::Result<()> {
    verify_version(database)?;
    let (mut tables, mut bytes) = (Vec::new(), 0);
    for keyspace in keyspaces(database)? {
        for file in listed(&keyspace, None)? {
            let found = fs::metadata(&file.path).map_err(|error| unreadable(&file.path, error))?;
            if !file.is_blob {
                bytes += found.len();
                tables.push(file);
            }
        }
    }
    for table in tables.iter().filter(|_| bytes <= table_bytes_max) {
        if !table.is_intact(&mut Scan::default())? {
            return Err(table.mismatch());
        }
    }
    Ok(())
}

/// Reads all files of a database, which may be open. Returns the first blob file with wrong bytes, which costs no more than the
/// messages in them. Any other damage is an error.
pub fn verify(database: &Path, scan: &mut Scan) -> io::Result<Option<io::Error>> {
    verify_version(database)?;
    journal::verify(database, scan)?;
    let mut bad_blob = None;
    for keyspace in keyspaces(database)? {
        for file in listed(&keyspace, None)? {
            match file.is_intact(scan) {
                Ok(true) => {}
                // a compaction has replaced it
                _ if !listed(&keyspace, None)?.contains(&file) => {}
                Ok(false) if file.is_blob => _ = bad_blob.get_or_insert_with(|| file.mismatch()),
                Ok(false) => return Err(file.mismatch()),
                Err(error) => return Err(error),
            }
        }
    }
    Ok(bad_blob)
}
