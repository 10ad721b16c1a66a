// SPDX-License-Identifier: Apache-2.0
//! Fetches the other nodes' settings, clocks and releases for the comparison.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corqtt_cluster::NodeRow;
use corqtt_port::kernel::wall_ms;
use corqtt_settings::agreement::Profile;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::peers::members;
use super::request::NodeRequest;
use crate::http::peer_facts::PeerFact;
use crate::http::sources::{Sources, own_name};

const PERIOD: Duration = Duration::from_secs(5);
/// While there is a difference, so that its end shows soon.
const SHORT_PERIOD: Duration = Duration::from_secs(1);

/// The node's settings for the comparison; `None` if they have this digest.
pub(crate) const PROFILE: NodeRequest<Digest, Option<Profile>> =
    NodeRequest::quick("Profile", |sources, Digest { unless }| {
        Box::pin(async move { Ok(Some(sources.profile()).filter(|own| own.digest() != *unless)) })
    });

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub(crate) unless: String,
}

pub(crate) const CLOCK: NodeRequest<(), Clock> = NodeRequest::quick("Clock", |_, ()| {
    Box::pin(async {
        Ok(Clock {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            wall_ms: wall_ms(),
        })
    })
});

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Clock {
    release: String,
    wall_ms: u64,
}

/// The settings of the nodes that answer, this one included.
pub(super) async fn profiles(sources: &Arc<Sources>) -> BTreeMap<String, Profile> {
    let unless = String::new();
    let answers = PROFILE.gather(sources, &Digest { unless }).await.answers;
    let profiles = answers.into_iter();
    (profiles.filter_map(|(node, profile)| Some((node, profile?)))).collect()
}

/// Runs until the runtime ends.
pub(crate) async fn keep_comparing(sources: Arc<Sources>) {
    loop {
        let (own, name) = (sources.profile(), own_name(&sources));
        let unless = own.digest();
        let answers = PROFILE.gather(&sources, &Digest { unless }).await.answers;
        let peers = answers.into_iter().filter(|(node, _)| *node != name);
        let peers = peers.map(|(node, profile)| (node, profile.unwrap_or_else(|| own.clone())));
        let agreement = &sources.api.agreement;
        agreement.set_peers(&own, peers.collect());
        if let Some(cluster) = &sources.cluster {
            let peers = members(cluster)
                .into_iter()
                .filter(|row| row.node != cluster.me());
            let facts = join_all(peers.map(|peer| ask_clock(&sources, peer))).await;
            sources
                .api
                .peer_facts
                .replace(facts.into_iter().flatten().collect());
        }
        let agrees = agreement.differences(&sources.profile()).is_empty();
        sleep(if agrees { PERIOD } else { SHORT_PERIOD }).await;
    }
}

async fn ask_clock(sources: &Arc<Sources>, peer: NodeRow) -> Option<(String, PeerFact)> {
    let asked_ms = wall_ms();
    let clock = CLOCK.ask(sources, &peer, &()).await.ok()?;
    // the peer has read its clock between the request and the answer, so a slow answer is no offset
    let nearest_ms = clock.wall_ms.max(asked_ms).min(wall_ms());
    let fact = PeerFact {
        release: clock.release,
        ahead_ms: clock.wall_ms.wrapping_sub(nearest_ms).cast_signed(),
    };
    Some((peer.name.into(), fact))
}
