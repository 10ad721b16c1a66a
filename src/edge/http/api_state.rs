// SPDX-License-Identifier: Apache-2.0
//! What the API's handlers keep between requests.

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::scan_cache::ScanCache;

/// Live subscriptions that may be open at a time.
pub(super) const STREAMS_MAX: usize = 32;

#[derive(Debug)]
pub(crate) struct ApiState {
    /// The setting `comqtt-api`: the routes that differ from comqtt's answer as comqtt does.
    pub(super) is_comqtt: bool,
    pub(super) scans: ScanCache,
    pub(super) streams: Arc<Semaphore>,
}

impl ApiState {
    pub(crate) fn new(is_comqtt: bool) -> Self {
        Self {
            is_comqtt,
            scans: ScanCache::default(),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
        }
    }
}
