// SPDX-License-Identifier: Apache-2.0
//! Lets `corqtt store` read a follower with its whole log. The last entries may never be committed, so they must not reach the
//! follower's files.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::engine::{Each, Engine, EngineError, Reader, Result, Row, Rows, Span, SpanRows, Table};

/// An engine whose commits stay in memory.
pub(super) struct Overlay {
    stored: Box<dyn Engine>,
    /// `None` for a removed row.
    changes: BTreeMap<(Table, Vec<u8>), Option<Vec<u8>>>,
}

impl Overlay {
    pub(super) fn new(stored: Box<dyn Engine>) -> Self {
        Self {
            stored,
            changes: BTreeMap::new(),
        }
    }
}

impl Rows for Overlay {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.changes.get(&(table, key.to_vec())) {
            Some(value) => Ok(value.clone()),
            None => self.stored.get(table, key),
        }
    }

    fn spans(&self, table: Table, spans: &[Span]) -> Result<Vec<SpanRows>> {
        let read = |span: &Span| span.collect(|each| self.scan(table, &span.from, each));
        spans.iter().map(read).collect()
    }
}

impl Engine for Overlay {
    fn ready(&mut self) -> Result<bool> {
        self.stored.ready()
    }

    fn damage(&self) -> Option<String> {
        self.stored.damage()
    }

    fn probe_space(&self) -> Result<()> {
        Ok(())
    }

    fn commit(&mut self, rows: &mut dyn Iterator<Item = Row<'_>>, _: bool) -> Result<()> {
        for (table, key, value) in rows {
            (self.changes).insert((table, key.to_vec()), value.map(<[u8]>::to_vec));
        }
        Ok(())
    }

    fn always_syncs(&self) -> bool {
        false
    }

    fn reader(&self) -> Result<Box<dyn Reader>> {
        Err(EngineError::Broken("this store does not serve".to_owned()))
    }

    fn scan(&self, table: Table, from: &[u8], each: Each<'_>) -> Result<()> {
        let changes = self.changes.range((table, from.to_vec())..);
        let mut changes = changes
            .take_while(|((own, _), _)| *own == table)
            .map(|((_, key), value)| (&key[..], value.as_deref()))
            .peekable();
        let mut flow = ControlFlow::Continue(());
        let mut visit = |(key, value): (&[u8], Option<&[u8]>)| {
            if let (ControlFlow::Continue(()), Some(value)) = (flow, value) {
                flow = each(key, value);
            }
            flow
        };
        self.stored.scan(table, from, &mut |key, value| {
            while let Some(added) = changes.next_if(|(changed, _)| *changed < key) {
                visit(added)?;
            }
            let replaced = changes.next_if(|(changed, _)| *changed == key);
            visit(replaced.unwrap_or((key, Some(value))))
        })?;
        let _ = changes.try_for_each(visit);
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.stored.bytes()
    }

    fn compact(&mut self) -> Result<()> {
        self.stored.compact()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::continue_if;
    use crate::tests::FakeEngine;

    /// Each row is a key and a value of one byte; `-` removes it.
    fn commit(engine: &mut dyn Engine, rows: &str) {
        let mut rows = rows.as_bytes().chunks(2).map(|row| {
            let (key, value) = row.split_at(1);
            (Table::Wills, key, (value != b"-").then_some(value))
        });
        engine.commit(&mut rows, true).expect("there is room");
    }

    fn scanned(engine: &dyn Engine, from: &[u8], upto: u8) -> String {
        let mut rows = Vec::new();
        let scan = engine.scan(Table::Wills, from, &mut |key, value| {
            rows.extend([key[0], value[0]]);
            continue_if(key[0] < upto)
        });
        scan.expect("it is open");
        String::from_utf8(rows).expect("letters and digits")
    }

    #[test]
    fn a_scan_merges_the_changes_with_the_stored_rows() {
        let mut stored = FakeEngine::default();
        commit(&mut stored, "b1c1e1g1");
        let mut overlay = Overlay::new(Box::new(stored.clone()));
        commit(&mut overlay, "a2c-d2e2f-h2");
        assert_eq!(scanned(&overlay, b"", b'z'), "a2b1d2e2g1h2");
        assert_eq!(scanned(&overlay, b"b", b'd'), "b1d2");
        assert_eq!(scanned(&stored, b"", b'z'), "b1c1e1g1");
    }
}
