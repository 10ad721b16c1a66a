// SPDX-License-Identifier: Apache-2.0
//! What this node knows about one client id.

use corqtt_shards::Probe;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::clients::{self, Client, Disconnect, rfc3339};
use super::membership::own_name;
use crate::http::error::Failure;
use crate::http::sources::Sources;

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Evidence {
    pub(crate) client: Option<Client>,
    pub(crate) problems: Vec<Problem>,
    pub(crate) disconnects: Vec<Disconnect>,
    /// What is wrong with the bridge or sink that has this session or name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) bridge_problems: Vec<String>,
}

impl Evidence {
    /// Whether the client has a session, or has ended a connection by other than a refused login.
    pub(crate) fn was_admitted(&self) -> bool {
        self.client.is_some() || self.disconnects.iter().any(|of| !of.is_denial())
    }
}

/// A client's drops or refusals for one reason, and the last of them.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Problem {
    /// `dropped`, `publish-refused` or `subscription-refused`.
    pub(crate) kind: String,
    /// As in the metrics.
    pub(crate) reason: String,
    pub(crate) count: u64,
    /// The topic or filter; empty if it is not known.
    pub(crate) topic: String,
    /// Empty unless an access rule decided.
    pub(crate) rule: String,
    /// RFC 3339.
    pub(crate) at: String,
    node: String,
}

pub(super) async fn collect(sources: &Sources, id: &str) -> Result<Evidence, Failure> {
    let mut evidence = Evidence {
        client: clients::one(sources, id).await?,
        ..Evidence::default()
    };
    for report in sources.bridge_reports().await {
        let is_meant = report.session == id || report.name == id && evidence.client.is_none();
        if is_meant && sources.has_receiver(&report.source()) {
            let (kind, name) = (report.kind.name(), &report.name);
            let problems = report.problems.iter();
            let problems = problems.map(|text| format!("The {kind} {name} has a problem: {text}"));
            evidence.bridge_problems.extend(problems);
        }
    }
    let node = own_name(sources);
    for (problems, disconnects) in sources
        .api
        .probes
        .ask_each(|to| Probe::History(sources.scope.id(id), to))
        .await?
    {
        evidence
            .disconnects
            .extend(disconnects.iter().map(|of| Disconnect::new(of, &node)));
        evidence
            .problems
            .extend(problems.into_iter().map(|of| Problem {
                kind: of.kind.name().into(),
                reason: of.reason.into(),
                count: of.count,
                topic: of.topic.into(),
                rule: of.rule.into(),
                at: rfc3339(of.at_ms),
                node: node.clone(),
            }));
    }
    Ok(evidence)
}
