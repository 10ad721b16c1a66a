// SPDX-License-Identifier: Apache-2.0
//! A second connection to Redis, for reading pages while the first one commits.

use std::sync::{Arc, Mutex};

use corqtt_port::locks::lock;

use super::Redis;
use crate::engine::{EngineError, Reader, Result, Rows, Span, SpanRows, Table};

/// The writer's epoch and its last confirmed commit.
pub(super) type Confirmed = Arc<Mutex<(u64, u64)>>;

pub(super) struct RedisReader {
    pub(super) redis: Redis,
    pub(super) confirmed: Confirmed,
}

impl RedisReader {
    /// Fails while this connection's server lacks confirmed commits, as around a failover. A page would then lack
    /// messages that the writer is about to send again.
    fn check_position(&self) -> Result<()> {
        let confirmed = *lock(&self.confirmed);
        let (epoch, commit) = self.redis.position()?;
        if epoch == confirmed.0 && commit >= confirmed.1 {
            return Ok(());
        }
        self.redis.connection.disconnect();
        let text = format!("{} lacks this node's last commits", self.redis.place);
        Err(EngineError::Unreachable(text))
    }
}

impl Reader for RedisReader {
    fn ready(&mut self) -> Result<()> {
        let checked = self.check_position();
        if self.redis.connection.is_connected() {
            return checked;
        }
        // a failover, or Redis's `timeout`, may have ended the connection long before this read
        self.redis.connection.connect()?;
        self.check_position()
    }
}

impl Rows for RedisReader {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.redis.get(table, key)
    }

    fn get_all(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>> {
        self.redis.get_all(table, keys)
    }

    fn spans(&self, table: Table, spans: &[Span]) -> Result<Vec<SpanRows>> {
        self.redis.spans(table, spans)
    }
}
