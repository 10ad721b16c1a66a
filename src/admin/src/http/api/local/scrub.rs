// SPDX-License-Identifier: Apache-2.0
//! This node's scrubber, and the damage that the node has found.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::clients::rfc3339;
use super::membership::own_name;
use crate::http::sources::Sources;

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Scrub {
    node: String,
    /// A pass is running.
    running: bool,
    /// The last pass that has read everything.
    last_pass: Option<ScrubPass>,
    /// Damaged copies that the node keeps until their store has complete ones again.
    damaged_copies: usize,
    /// The latest damage that the node has found in any way, newest first.
    findings: Vec<DamageFinding>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct ScrubPass {
    ended_at: String,
    seconds: f64,
    bytes: u64,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct DamageFinding {
    found_at: String,
    /// The file, and what is wrong with it.
    damage: String,
    /// What the node has done about it, and what is lost.
    outcome: String,
}

/// `None` unless the node has an embedded store. If `begins`, a pass is requested first.
pub(super) fn report(sources: &Sources, begins: bool) -> Option<Scrub> {
    let scrubber = sources.store.as_ref()?.scrubber()?;
    if begins {
        scrubber.request();
    }
    let status = scrubber.status();
    let findings = status.findings.into_iter().rev().map(|of| DamageFinding {
        found_at: rfc3339(of.at_ms),
        damage: of.damage,
        outcome: of.outcome,
    });
    Some(Scrub {
        node: own_name(sources),
        running: status.is_running,
        last_pass: status.last_pass.map(|pass| ScrubPass {
            ended_at: rfc3339(pass.ended_at_ms),
            seconds: pass.took_ms as f64 / 1000.0,
            bytes: pass.bytes,
        }),
        damaged_copies: status.damaged_copies,
        findings: findings.collect(),
    })
}
