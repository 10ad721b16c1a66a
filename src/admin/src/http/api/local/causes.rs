// SPDX-License-Identifier: Apache-2.0
//! The causes for this node's refused, dropped and unstable clients, summed over its shards.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use corqtt_shards::{AffectedClient, Cause, Probe};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::left_behind;
use crate::http::api::request::NodeRequest;
use crate::http::error::Failure;
use crate::http::sources::Sources;

/// The clients that a node names for one cause, and the filters that it offers for a check.
const CLIENTS_MAX: usize = 32;

pub(crate) const CAUSES: NodeRequest<(), NodeCauses> =
    NodeRequest::quick("Causes", |sources, ()| Box::pin(collect(sources)));

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeCauses {
    /// By the cause's name.
    pub(crate) tallies: BTreeMap<String, Tally>,
    /// Clients that were sent nothing, newest first. The detail is a filter.
    pub(crate) unmatched: Vec<Affected>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) count: u64,
    pub(crate) sessions: u64,
    pub(crate) seconds_ago: u64,
    /// The highest count first.
    pub(crate) clients: Vec<Affected>,
}

/// A client that a cause has affected. Whatever is not known is empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Affected {
    pub(crate) id: String,
    pub(crate) username: String,
    pub(crate) tenant: String,
    /// Without the port.
    pub(crate) address: String,
    /// Another address from which this client id came.
    #[serde(default)]
    pub(crate) other_address: String,
    pub(crate) count: u64,
    pub(crate) seconds_ago: u64,
    /// Of the last time, such as the topic and the deciding rule.
    pub(crate) detail: String,
}

impl Affected {
    fn new(client: AffectedClient) -> Self {
        Self {
            id: client.id.into(),
            username: client.username.into(),
            tenant: client.tenant.into(),
            address: client.address.map(|ip| ip.to_string()).unwrap_or_default(),
            other_address: client
                .other_address
                .map(|ip| ip.to_string())
                .unwrap_or_default(),
            count: client.count,
            seconds_ago: client.ms_ago / 1000,
            detail: client.detail,
        }
    }

    /// Clients without an id differ only in their user or address.
    fn is_same(&self, other: &Self) -> bool {
        (&self.tenant, &self.id) == (&other.tenant, &other.id)
            && (!self.id.is_empty()
                || (&self.username, &self.address) == (&other.username, &other.address))
    }
}

impl Tally {
    pub(crate) fn of_client(client: Affected) -> Self {
        Self {
            count: client.count,
            sessions: 1,
            seconds_ago: client.seconds_ago,
            clients: vec![client],
        }
    }

    /// Adds the tally of another shard or node.
    pub(crate) fn merge(&mut self, other: Self) {
        if self.count == 0 || other.seconds_ago < self.seconds_ago {
            self.seconds_ago = other.seconds_ago;
        }
        self.count += other.count;
        self.sessions += other.sessions;
        for mut client in other.clients {
            let Some(known) = self.clients.iter_mut().find(|known| known.is_same(&client)) else {
                self.clients.push(client);
                continue;
            };
            let count = known.count + client.count;
            if client.seconds_ago < known.seconds_ago {
                std::mem::swap(known, &mut client);
            }
            if known.other_address.is_empty() {
                let mut others = [client.address, client.other_address].into_iter();
                known.other_address = others
                    .find(|other| *other != known.address)
                    .unwrap_or_default();
            }
            known.count = count;
        }
        (self.clients).sort_by_key(|client| (Reverse(client.count), client.seconds_ago));
        self.clients.truncate(CLIENTS_MAX);
    }
}

pub(super) async fn collect(sources: &Sources) -> Result<NodeCauses, Failure> {
    let probe = |to| Probe::Causes(sources.scope.namespace().map(Into::into), to);
    let mut all = NodeCauses::default();
    for shard in sources.shards.ask_each(probe).await? {
        for report in shard.causes {
            let name = report.cause.explanation().name.to_owned();
            all.tallies.entry(name).or_default().merge(Tally {
                count: report.count,
                sessions: report.sessions,
                seconds_ago: report.ms_ago / 1000,
                clients: report.clients.into_iter().map(Affected::new).collect(),
            });
        }
        for (id, client) in shard.renamed {
            if left_behind::has_session(sources, &id, &client.id).await? {
                let name = Cause::SessionLeftBehind.explanation().name.to_owned();
                let tally = Tally::of_client(Affected::new(client));
                all.tallies.entry(name).or_default().merge(tally);
            }
        }
        (all.unmatched).extend(shard.unmatched.into_iter().map(Affected::new));
    }
    all.unmatched.sort_by_key(|client| client.seconds_ago);
    all.unmatched.truncate(CLIENTS_MAX);
    Ok(all)
}
