// SPDX-License-Identifier: Apache-2.0
//! `backlogs`: what waits on each node for webhooks and Kafka, and its dead letters.

use anyhow::Result;
use reqwest::Method;

use super::context::{Context, part};
use super::output::{Column, bytes, items, plain};

const ROUTE: &str = "/api/v1/cluster/backlogs";
const BACKLOGS: &[Column] = &[
    ("NODE", "/node", plain),
    ("BACKLOG", "/source", plain),
    ("MESSAGES", "/count", plain),
    ("SIZE", "/bytes", bytes),
    ("AS OF", "/at", plain),
];

pub(super) fn list(ctl: &Context) -> Result<()> {
    ctl.list(BACKLOGS, items(&ctl.get(ROUTE)?["items"]), 0)
}

pub(super) fn dismiss(ctl: &Context, node: &str) -> Result<()> {
    let path = format!("{ROUTE}/{}", part(node)?);
    let text = format!("the loss of {node}'s backlog is no longer reported");
    ctl.change(Method::DELETE, &path, &text)
}
