// SPDX-License-Identifier: Apache-2.0
//! Stands in for redb and fjall on a simulated disk: rows in memory, and a file of all commits to read them back from.
//!
//! ```text
//!  record   rows' bytes u32 | their checksum u64 | rows
//! ```

use std::io;
use std::path::{Path, PathBuf};

use corqtt_port::files::{File, Open, files};
use corqtt_settings::StorageWay;
use xxhash_rust::xxh3::xxh3_64;

use super::Disk;
use crate::engine::{
    Each, Engine, EngineError, Reader, Result, Row, Rows, Span, SpanRows, Table, probe,
};
use crate::{name, row_list};

struct Journal {
    rows: Disk,
    file: Box<dyn File>,
    end: u64,
    directory: PathBuf,
    /// As redb does, and fjall does not.
    always_syncs: bool,
    /// A write has failed, so nothing may be committed before [`Engine::ready`].
    is_closed: bool,
}

/// Opens or creates an engine under the name of the real one: a file for redb, and a directory for fjall.
pub(crate) fn open_engine(way: StorageWay, directory: &Path) -> Result<Box<dyn Engine>> {
    let mut path = directory.join(name(way).expect("an embedded store"));
    if way == StorageWay::Fjall {
        files().create_private_dirs(&path).map_err(failed)?;
        path.push("journal");
    }
    let file = files().open(&path, Open::Create).map_err(failed)?;
    let mut bytes = vec![0; file.bytes().map_err(failed)? as usize];
    file.read_exact_at(&mut bytes, 0).map_err(failed)?;
    let (mut rows, mut rest) = (Disk::default(), &bytes[..]);
    while let Some(commit) = take_record(&mut rest) {
        let mut changes = Vec::new();
        row_list::decode(commit, &mut changes)?;
        rows.commit(&mut changes.into_iter(), false)?;
    }
    let end = (bytes.len() - rest.len()) as u64;
    file.set_len(end)
        .and_then(|()| file.sync())
        .map_err(failed)?;
    files()
        .sync_directory(path.parent().expect("it has one"))
        .map_err(failed)?;
    Ok(Box::new(Journal {
        rows,
        file,
        end,
        directory: directory.to_owned(),
        always_syncs: way == StorageWay::Redb,
        is_closed: false,
    }))
}

/// `None` at the end, and at a torn record.
fn take_record<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let (rows, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    (xxh3_64(rows) == u64::from_le_bytes(*checksum)).then(|| {
        *bytes = rest;
        rows
    })
}

fn failed(error: io::Error) -> EngineError {
    EngineError::of_io(&error)
}

impl Rows for Journal {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.rows.get(table, key)
    }

    fn spans(&self, table: Table, spans: &[Span]) -> Result<Vec<SpanRows>> {
        self.rows.spans(table, spans)
    }
}

impl Engine for Journal {
    fn ready(&mut self) -> Result<bool> {
        Ok(std::mem::take(&mut self.is_closed))
    }

    fn probe_space(&self) -> Result<()> {
        probe(&self.directory)
    }

    fn commit(&mut self, rows: &mut dyn Iterator<Item = Row<'_>>, durable: bool) -> Result<()> {
        if self.is_closed {
            return Err(EngineError::Full("the engine is closed".to_owned()));
        }
        let rows: Vec<_> = rows.collect();
        let encoded = row_list::encode(&rows);
        let (length, checksum) = (encoded.len() as u32, xxh3_64(&encoded));
        let record = [&length.to_le_bytes()[..], &checksum.to_le_bytes(), &encoded].concat();
        let written = self.file.write_all_at(&record, self.end);
        self.is_closed = written.is_err();
        written.map_err(failed)?;
        self.end += record.len() as u64;
        if durable || self.always_syncs {
            self.sync()?;
        }
        self.rows.commit(&mut rows.into_iter(), durable)
    }

    fn sync(&mut self) -> Result<()> {
        self.file.sync().map_err(failed)
    }

    fn always_syncs(&self) -> bool {
        self.always_syncs
    }

    fn reader(&self) -> Result<Box<dyn Reader>> {
        self.rows.reader()
    }

    fn scan(&self, table: Table, from: &[u8], each: Each<'_>) -> Result<()> {
        self.rows.scan(table, from, each)
    }

    fn bytes(&self) -> u64 {
        self.end
    }

    fn used_bytes(&self) -> u64 {
        0
    }

    fn reclaim_space(&mut self) -> Result<()> {
        Ok(())
    }

    fn compact(&mut self) -> Result<()> {
        Ok(())
    }
}
