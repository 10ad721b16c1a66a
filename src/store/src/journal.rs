// SPDX-License-Identifier: Apache-2.0
//! Repairs the end of fjall's newest journal after a power cut.
//!
//! fjall drops a batch whose structure is torn, but refuses to open a journal with a well-formed batch whose checksum
//! is wrong. An unsynced batch can look like that, because any of its sectors may be missing, even in the middle of a
//! value. Synced batches precede unsynced ones, so nothing from the first bad batch on was durable, and all of it is
//! cut off.
//!
//! If every commit was synced before the next was written, only the last batch can be torn. A good batch after a bad
//! one then means damage to acknowledged data, and the journal is left alone.
//!
//! ```text
//!   batch = 1, items u32, number u64 | items | 3, checksum of the items u64, MAGIC
//!   item  = 2, kind u8, compression u8, keyspace u64, key bytes u16, value bytes u32, bytes here u32, key, value
//!         | 4, keyspace u64                                          (integers are little endian)
//! ```

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
/// How many bytes of a journal are read at a time, or more after a batch that is larger or torn. A whole journal, often
/// 64 MiB or more, would strain a small `memory-max`.
const READ_BYTES: usize = 1 << 20;
const MAGIC: &[u8] = b"FJL\x03";

/// Cuts the torn end off the newest journal, and tries to save that end in a file beside it. `synced` says that the
/// previous process synced each commit before it wrote the next one.
///
/// # Errors
/// On an I/O error, or when the journal has damage that a crash cannot explain.
pub(crate) fn cut_torn_end(directory: &Path, synced: bool) -> io::Result<()> {
    let Some(path) = newest(directory)? else {
        return Ok(());
    };
    let (whole, torn) = torn_end(&File::open(&path)?)?;
    let torn = torn.as_slice();
    if torn.is_empty() {
        return Ok(());
    }
    if synced && has_whole(torn) {
        let path = path.display();
        return Err(io::Error::other(format!(
            "{path} is damaged at byte {whole}, and commits that were acknowledged lie behind that: put back a copy of the store, or lose them with truncate --size={whole} {path}"
        )));
    }
    let copy = path.with_extension("torn");
    log::warn!(path:% = path.display(), bytes = torn.len(), copy:% = copy.display(); "the journal ends in the middle of a commit, which was never durable: it is cut off");
    if let Err(error) = std::fs::write(&copy, torn) {
        // a full disk may be the reason why the journal is torn
        log::warn!(copy:% = copy.display(), error:% = error; "cannot save a copy of the journal's torn end");
        drop(std::fs::remove_file(&copy));
    }
    let file = OpenOptions::new().write(true).open(&path)?;
    file.set_len(whole)?;
    file.sync_all()?;
    File::open(directory)?.sync_all()
}

/// The journal file with the highest number.
fn newest(directory: &Path) -> io::Result<Option<PathBuf>> {
    let entries = match std::fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut newest = None;
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        let number = name.and_then(|name| name.strip_suffix(".jnl")?.parse::<u64>().ok());
        newest = newest.max(number.map(|number| (number, path)));
    }
    Ok(newest.map(|(_, path)| path))
}

/// The offset at which the intact batches end, and the bytes written after that offset.
fn torn_end(journal: &File) -> io::Result<(u64, Vec<u8>)> {
    let end = written_bytes(journal)?;
    let (mut whole, mut rest) = (0, Vec::new());
    loop {
        let (known, offset) = (rest.len(), whole + rest.len() as u64);
        // doubling keeps a large batch from being parsed over and over
        let more = (end - offset).min(READ_BYTES.max(known) as u64) as usize;
        if more == 0 {
            return Ok((whole, rest));
        }
        rest.resize(known + more, 0);
        journal.read_exact_at(&mut rest[known..], offset)?;
        let batches = whole_bytes(&rest);
        rest.drain(..batches);
        whole += batches as u64;
    }
}

/// The journal's length without its preallocated trailing zeros.
fn written_bytes(journal: &File) -> io::Result<u64> {
    let mut end = journal.metadata()?.len();
    let mut buffer = vec![0; READ_BYTES];
    while end > 0 {
        let start = end.saturating_sub(READ_BYTES as u64);
        let part = &mut buffer[..(end - start) as usize];
        journal.read_exact_at(part, start)?;
        if let Some(last) = part.iter().rposition(|byte| *byte != 0) {
            return Ok(start + last as u64 + 1);
        }
        end = start;
    }
    Ok(0)
}

/// The length of the intact batches at the beginning of `journal`.
fn whole_bytes(journal: &[u8]) -> usize {
    let mut left = journal;
    while let Some(behind) = batch(left) {
        left = behind;
    }
    journal.len() - left.len()
}

/// Whether an intact batch follows any end marker in `bytes`.
fn has_whole(bytes: &[u8]) -> bool {
    let ends = bytes.windows(MAGIC.len()).enumerate();
    let mut ends = ends.filter(|(_, found)| *found == MAGIC);
    ends.any(|(at, _)| batch(&bytes[at + MAGIC.len()..]).is_some())
}

/// The bytes after the first batch; `None` unless `bytes` begins with an intact batch.
fn batch(bytes: &[u8]) -> Option<&[u8]> {
    let (head, mut left) = bytes.split_at_checked(13)?;
    let items = u32::from_le_bytes(head[1..5].try_into().ok()?);
    if head[0] != START {
        return None;
    }
    let all = left;
    for _ in 0..items {
        left = item(left)?;
    }
    let items = &all[..all.len() - left.len()];
    let (end, left) = left.split_at_checked(9 + MAGIC.len())?;
    let checksum = u64::from_le_bytes(end[1..9].try_into().ok()?);
    (end[0] == END && end[9..] == *MAGIC && checksum == xxh3_64(items)).then_some(left)
}

fn item(bytes: &[u8]) -> Option<&[u8]> {
    match *bytes.first()? {
        ITEM => {
            let (head, left) = bytes.split_at_checked(21)?;
            let key_bytes = u16::from_le_bytes(head[11..13].try_into().ok()?);
            let value_bytes = u32::from_le_bytes(head[17..21].try_into().ok()?);
            left.get(usize::from(key_bytes)..)?
                .get(usize::try_from(value_bytes).ok()?..)
        }
        CLEAR => bytes.get(9..),
        _ => None,
    }
}
