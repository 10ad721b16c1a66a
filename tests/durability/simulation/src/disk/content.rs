// SPDX-License-Identifier: Apache-2.0
//! The bytes of one simulated file: as a process reads them, and as the disk has them.

use std::io;

use corqtt_port::doubles::Dice;

use super::Harm;

#[derive(Clone, Debug)]
enum Change {
    Write(u64, Vec<u8>),
    SetLen(u64),
}

/// The file has zeros between the end of `written` and `length`, so a large reserve takes no memory.
#[derive(Clone, Debug, Default)]
struct Bytes {
    written: Vec<u8>,
    length: u64,
}

impl Bytes {
    fn apply(&mut self, change: &Change) {
        match change {
            Change::Write(offset, bytes) => {
                let (from, end) = (*offset as usize, *offset as usize + bytes.len());
                self.written.resize(self.written.len().max(end), 0);
                self.written[from..end].copy_from_slice(bytes);
                self.length = self.length.max(end as u64);
            }
            Change::SetLen(length) => {
                self.written.truncate(*length as usize);
                self.length = *length;
            }
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    cached: Bytes,
    durable: Bytes,
    /// What leads from `durable` to `cached`.
    unsynced: Vec<Change>,
    /// The disk space that the file has, from its start.
    pub(super) allocated: u64,
}

impl Content {
    pub(super) const fn bytes(&self) -> u64 {
        self.cached.length
    }

    pub(super) fn read(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        if offset + into.len() as u64 > self.cached.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let written = self
            .cached
            .written
            .get(offset as usize..)
            .unwrap_or_default();
        let (known, zeros) = into.split_at_mut(written.len().min(into.len()));
        known.copy_from_slice(&written[..known.len()]);
        zeros.fill(0);
        Ok(())
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: u64) {
        if !bytes.is_empty() {
            self.change(Change::Write(offset, bytes.to_vec()));
        }
    }

    pub(super) fn set_len(&mut self, bytes: u64) {
        self.change(Change::SetLen(bytes));
    }

    fn change(&mut self, change: Change) {
        self.cached.apply(&change);
        self.unsynced.push(change);
    }

    pub(super) const fn has_bytes(&self) -> bool {
        !self.cached.written.is_empty()
    }

    /// The kernel writes the file back first, so that no later sync undoes the damage.
    pub(super) fn harm(&mut self, harm: Harm, dice: &mut Dice) {
        let written = &self.cached.written;
        let at = dice.roll() as usize % written.len();
        self.change(match harm {
            Harm::Bit => Change::Write(at as u64, vec![written[at] ^ 1 << (dice.roll() % 8)]),
            Harm::Zeros => Change::Write(at as u64, vec![0; (written.len() - at).min(512)]),
            Harm::Cut | Harm::Delete => Change::SetLen(at as u64),
        });
        self.sync();
    }

    pub(super) fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            self.durable.apply(&change);
        }
    }

    /// The first unsynced changes survive. Each later one is lost, torn or kept.
    pub(super) fn lose_power(&mut self, dice: &mut Dice) {
        let kept = dice.roll() as usize % (self.unsynced.len() + 1);
        let loses_all_others = dice.roll().is_multiple_of(2);
        for (at, mut change) in self.unsynced.drain(..).enumerate() {
            match (&mut change, dice.roll() % 3) {
                _ if at < kept => {}
                (Change::Write(_, bytes), 0) if at == kept || !loses_all_others => {
                    bytes.truncate(dice.roll() as usize % bytes.len());
                }
                (_, 1) if !loses_all_others => {}
                _ => continue,
            }
            self.durable.apply(&change);
        }
        self.cached = self.durable.clone();
    }
}
