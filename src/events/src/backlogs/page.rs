// SPDX-License-Identifier: Apache-2.0
//! A part of a backlog on its way to another node. Its JSON is a protocol between nodes.

use std::hash::{Hash, Hasher};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::room::Refusal;

#[derive(Debug, Serialize, Deserialize)]
pub struct Page {
    /// The same whenever a node sends this part of its backlog.
    id: u64,
    source: String,
    content: Content,
}

#[derive(Debug, Hash, Serialize, Deserialize)]
pub(super) enum Content {
    /// Of a buffer. A buffer without a disk may give its entries to another such buffer.
    Entries { entries: Base64, needs_disk: bool },
    /// Of a file of lists: the name of each value's list, and the value.
    Values(Vec<(String, Base64)>),
}

#[derive(Debug, Hash, Serialize, Deserialize)]
pub(super) struct Base64(String);

impl Page {
    /// `place` tells the page from any other of equal content: it is the sender, and the position in its backlog.
    pub(super) fn new(source: String, place: impl Hash, content: Content) -> Self {
        let mut hasher = Xxh3::new();
        (&source, place, &content).hash(&mut hasher);
        Self {
            id: hasher.finish(),
            source,
            content,
        }
    }

    pub(super) const fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn source(&self) -> &str {
        &self.source
    }

    pub(super) const fn content(&self) -> &Content {
        &self.content
    }
}

impl Base64 {
    pub(super) fn encode(bytes: &[u8]) -> Self {
        Self(BASE64_STANDARD.encode(bytes))
    }

    pub(super) fn decode(&self) -> Result<Vec<u8>, Refusal> {
        BASE64_STANDARD.decode(&self.0).map_err(|_| unreadable())
    }
}

pub(super) fn unreadable() -> Refusal {
    Refusal::Failed("the page has another format; upgrade all nodes".to_owned())
}
