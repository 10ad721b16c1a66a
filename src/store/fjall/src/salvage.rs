// SPDX-License-Identifier: Apache-2.0
//! Reads the intact rows of a damaged fjall database, without opening it and without writing.
//!
//! ```text
//!   block = "LSM" 3 | type u8 | checksum u128 | bytes u32 | bytes uncompressed u32 | checksum of the above u32 | bytes
//!   blob  = "BLOB" | checksum of key and value u128 | 18 bytes | key | value
//! ```
//!
//! A row whose newest version is lost comes back in an older one, if a file still has that.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use corqtt_port::integrity::BitMender;
use lsm_tree::coding::Decode;
use lsm_tree::table::block::{BlockType, Header, decoder::ParsedItem};
use lsm_tree::table::{Block, DataBlock};
use lsm_tree::{CompressionType, InternalValue, ValueType};
use xxhash_rust::xxh3::xxh3_128;

use super::names::{BLOBS, KEYSPACES, TABLES, numbered};
use super::{files, journal};

const BLOCK_MAGIC: &[u8] = b"LSM\x03";
const HEADER_BYTES: usize = Header::serialized_len();
const BLOB_HEADER_BYTES: usize = 38;

/// What [`salvage`] could not read, and what it has corrected.
#[derive(Debug)]
pub struct Salvaged<Table> {
    /// The tables that have lost rows.
    pub incomplete: Vec<Table>,
    pub may_lack_commits: bool,
    pub corrected_bits: u64,
}

/// The versions of rows in one file or in the journals, by ascending key and descending age.
struct Run {
    /// `None` once `versions` has the last ones. The file is opened for each block, since there may be thousands.
    file: Option<(PathBuf, u64)>,
    versions: std::vec::IntoIter<InternalValue>,
}

struct Reading {
    mender: BitMender,
    /// Something of the current table is lost.
    has_lost: bool,
}

/// Calls `each` with every intact row of the `tables`, in order. Each table comes with the id of its keyspace.
pub fn salvage<Table: Copy, Error: From<io::Error>>(
    database: &Path,
    tables: &[(Table, u64)],
    mut each: impl FnMut(Table, &[u8], &[u8]) -> Result<(), Error>,
) -> Result<Salvaged<Table>, Error> {
    let mut reading = Reading {
        mender: BitMender::default(),
        has_lost: false,
    };
    let mut journaled = BTreeMap::<u64, BTreeMap<Vec<u8>, InternalValue>>::new();
    let has_all_commits = journal::salvage(database, &mut reading.mender, |batch| {
        let number = batch.number;
        for (keyspace, key, value) in batch.items() {
            let kind = value.map_or(ValueType::Tombstone, |_| ValueType::Value);
            let value = value.unwrap_or_default();
            let version = InternalValue::from_components(key, value, number, kind);
            (journaled.entry(keyspace).or_default()).insert(key.to_vec(), version);
        }
    })?;
    let mut salvaged = Salvaged {
        may_lack_commits: !has_all_commits,
        incomplete: Vec::new(),
        corrected_bits: 0,
    };
    for &(table, id) in tables {
        let keyspace = database.join(KEYSPACES).join(id.to_string());
        let newest = journaled.remove(&id).unwrap_or_default().into_values();
        let mut runs = vec![Run {
            file: None,
            versions: Vec::from_iter(newest).into_iter(),
        }];
        runs.extend(reading.table_files(&keyspace)?.into_iter().map(|path| Run {
            file: Some((path, 0)),
            versions: Vec::new().into_iter(),
        }));
        reading.merge(&keyspace, runs, |key, value| each(table, key, value))?;
        if std::mem::take(&mut reading.has_lost) {
            salvaged.incomplete.push(table);
        }
    }
    salvaged.corrected_bits = reading.mender.mended();
    Ok(salvaged)
}

impl Reading {
    fn table_files(&mut self, keyspace: &Path) -> io::Result<Vec<PathBuf>> {
        if let Ok(listed) = files::listed(keyspace, Some(&mut self.mender)) {
            let tables = listed.into_iter().filter(|file| !file.is_blob);
            return Ok(tables.map(|file| file.path).collect());
        }
        // files that a compaction has replaced may be among these; the sequence numbers sort that out
        let found = numbered(&keyspace.join(TABLES), "")?;
        self.has_lost |= !keyspace.join(TABLES).exists();
        Ok(found.into_iter().map(|(_, path)| path).collect())
    }

    fn merge<Error>(
        &mut self,
        keyspace: &Path,
        mut runs: Vec<Run>,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut heads = BinaryHeap::new();
        let head = |version: InternalValue, at| Reverse((version.key, at, version.value));
        for (at, run) in runs.iter_mut().enumerate() {
            heads.extend(self.next(run).map(|version| head(version, at)));
        }
        let (mut done, mut lost) = (None, None);
        while let Some(Reverse((key, at, value))) = heads.pop() {
            heads.extend(self.next(&mut runs[at]).map(|version| head(version, at)));
            // a blob may have been moved without a new sequence number, but an older version is no substitute
            let is_other_copy = lost.take_if(|lost| *lost == key).is_some();
            if done.as_ref() == Some(&key.user_key) && !is_other_copy {
                continue;
            }
            self.has_lost |= lost.take().is_some();
            match key.value_type {
                ValueType::Value => each(&key.user_key, &value)?,
                ValueType::Indirection => match self.blob(keyspace, &key.user_key, &value) {
                    Some(blob) => each(&key.user_key, &blob)?,
                    None => lost = Some(key.clone()),
                },
                _ => {}
            }
            done = Some(key.user_key);
        }
        self.has_lost |= lost.is_some();
        Ok(())
    }

    fn next(&mut self, run: &mut Run) -> Option<InternalValue> {
        loop {
            if let Some(version) = run.versions.next() {
                return Some(version);
            }
            let (path, mut offset) = run.file.take()?;
            let file = File::open(&path)
                .inspect_err(|_| self.has_lost = true)
                .ok()?;
            match self.read_block(&file, &mut offset) {
                Some(block) if block.header.block_type != BlockType::Data => return None,
                Some(block) => {
                    let block = DataBlock::new(block);
                    let versions = block.iter().map(|item| item.materialize(block.as_slice()));
                    run.versions = Vec::from_iter(versions).into_iter();
                }
                None => self.has_lost = true,
            }
            run.file = (offset < u64::MAX).then_some((path, offset));
        }
    }

    /// Reads the block at `offset`, and moves that to the next block, or to `u64::MAX` if there is none.
    fn read_block(&mut self, file: &File, offset: &mut u64) -> Option<Block> {
        let (start, mut bytes) = (*offset, vec![0; HEADER_BYTES]);
        let decode = |mut bytes: &[u8]| Header::decode_from(&mut bytes).ok();
        let is_read = file.read_exact_at(&mut bytes, start).is_ok()
            && self
                .mender
                .mend(&mut bytes, |bytes| decode(bytes).is_some());
        let Some(header) = decode(&bytes).filter(|_| is_read) else {
            *offset = next_magic(file, start + 1).unwrap_or(u64::MAX);
            return None;
        };
        bytes.resize(HEADER_BYTES + header.data_length as usize, 0);
        *offset = start + bytes.len() as u64;
        if header.block_type != BlockType::Data {
            let data = lsm_tree::Slice::from(&[][..]);
            return Some(Block { header, data });
        }
        let (data, checksum) = (&mut bytes[HEADER_BYTES..], header.checksum.into_u128());
        file.read_exact_at(data, start + HEADER_BYTES as u64).ok()?;
        (self.mender.mend(data, |data| xxh3_128(data) == checksum)).then_some(())?;
        // a plain block begins with a byte below 16, with which no LZ4 stream begins
        let compression = match bytes.get(HEADER_BYTES)? {
            ..16 => CompressionType::None,
            _ => CompressionType::Lz4,
        };
        Block::from_reader(&mut &bytes[..], compression).ok()
    }

    fn blob(&mut self, keyspace: &Path, key: &[u8], handle: &[u8]) -> Option<Vec<u8>> {
        let (offset, id, value_bytes): (u64, u64, u32) = postcard::from_bytes(handle).ok()?;
        let file = File::open(keyspace.join(BLOBS).join(id.to_string())).ok()?;
        let mut blob = vec![0; BLOB_HEADER_BYTES + key.len() + value_bytes as usize];
        file.read_exact_at(&mut blob, offset).ok()?;
        let is_intact = |blob: &[u8]| {
            blob[4..20] == xxh3_128(&blob[BLOB_HEADER_BYTES..]).to_le_bytes()
                && blob[BLOB_HEADER_BYTES..].starts_with(key)
        };
        let is_intact = self.mender.mend(&mut blob, is_intact);
        is_intact.then(|| blob.split_off(BLOB_HEADER_BYTES + key.len()))
    }
}

/// Where a block may begin, from `offset` on. Sectors that cannot be read are passed over.
fn next_magic(file: &File, mut offset: u64) -> Option<u64> {
    let (mut buffer, end) = ([0; 4096], file.metadata().ok()?.len());
    while offset < end {
        let bytes = file.read_at(&mut buffer, offset).unwrap_or(0);
        let mut windows = buffer[..bytes].windows(BLOCK_MAGIC.len());
        if let Some(at) = windows.position(|window| window == BLOCK_MAGIC) {
            return Some(offset + at as u64);
        }
        offset += (buffer.len() - BLOCK_MAGIC.len()) as u64;
    }
    None
}
