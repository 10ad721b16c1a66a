// SPDX-License-Identifier: Apache-2.0
//! Links two nodes through a third while the network between the two is broken.
//!
//! Only the path of the link's datagrams changes, so no rule of the cluster depends on whether a link is relayed. Each dialer
//! decides alone. Both legs of a tunnel are direct links, so tunnels form no loops.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use corqtt_quic::{Link, Request, SILENCE_MAX, Tunnel};
use futures_util::future::select_ok;
use tokio::time::{Instant, sleep, timeout};

use super::dialler::Dialler;
use super::requests::{IS_RUNNING, TUNNEL};
use super::shared::Shared;
use crate::entry::NodeId;
use crate::raft::{AskError, network, wire};

/// How long a peer is dialled before the first search for a relay.
const SEARCH_AFTER: Duration = Duration::from_millis(500);
/// The pause between two searches for a relay, and between two dials of a peer whose link is relayed.
const PAUSE: Duration = Duration::from_secs(1);
/// How many nodes one search asks. A dead peer is searched for as long as it is a member.
const ASKED_MAX: usize = 3;
/// The time for a direct dial of a peer that has just answered through a relay. QUIC repeats a lost first packet after 1 s.
const DIRECT_WITHIN: Duration = Duration::from_millis(1500);
/// The shortest and the longest [`Hold`].
const HOLD_MIN: Duration = Duration::from_secs(5);
const HOLD_MAX: Duration = Duration::from_secs(320);

/// Looks for a node that reaches `peer`, until there is a link. Returns the link and its relay, which is `None` if the peer
/// has answered directly after all.
pub(super) async fn find_link(
    dialler: &Dialler,
    peer: NodeId,
    address: SocketAddr,
) -> (Link, Option<NodeId>) {
    sleep(SEARCH_AFTER).await;
    let mut asked = 0;
    loop {
        if let Some((tunnel, relay)) = dialler.shared.open_tunnel(peer, asked).await {
            // earlier dials prove nothing about the network: the peer may have been down or paused until now
            let found = match timeout(DIRECT_WITHIN, dialler.dial(peer, address, None)).await {
                Ok(direct) => direct.map(|link| (link, None)),
                Err(_) => {
                    let relayed = dialler.dial(peer, address, Some(tunnel)).await;
                    relayed.map(|link| (link, Some(relay)))
                }
            };
            match found {
                Ok(found) => return found,
                Err(cause) => {
                    log::debug!(cause:% = cause; "no link to a peer that a relay reaches")
                }
            }
        }
        asked += ASKED_MAX;
        sleep(PAUSE).await;
    }
}

/// Dials `peer` directly until a link has lasted for `hold`, and returns that link.
pub(super) async fn await_direct(
    dialler: &Dialler,
    peer: NodeId,
    address: SocketAddr,
    hold: Duration,
) -> Link {
    let question = network::head(IS_RUNNING);
    loop {
        if let Ok(link) = dialler.dial(peer, address, None).await
            && timeout(hold, link.closed()).await.is_err()
            // a link that has just broken is not closed yet
            && let Ok(Ok(_)) = timeout(DIRECT_WITHIN, link.request(&question)).await
        {
            return link;
        }
        sleep(PAUSE).await;
    }
}

/// The node that a request for a tunnel names; `None` for any other request.
pub(super) fn target_of(request: &Request) -> Option<NodeId> {
    match network::split(request.body()) {
        Ok((TUNNEL, rest)) => network::read(rest).ok(),
        _ => None,
    }
}

impl Shared {
    /// Serves a peer's request for a tunnel to another node, until the tunnel ends. Refuses it without a direct link there.
    pub(super) async fn relay(&self, request: Request, target: NodeId) {
        if let Ok(onward) = self.ask_for_tunnel(target, target).await
            && let Ok(back) = request.accept_tunnel().await
        {
            let _counted = self.broken_links.relay_guard();
            back.splice(onward).await;
        }
    }

    /// Asks the next few nodes, after the `asked` ones, for a tunnel to `peer`. Returns the first tunnel and its relay.
    async fn open_tunnel(&self, peer: NodeId, asked: usize) -> Option<(Tunnel, NodeId)> {
        // a node that is no member yet relays too, since it may need the votes of both ends to join
        let mut relays = BTreeSet::from_iter(self.others());
        relays.extend(self.alive(|_| true));
        relays.retain(|relay| *relay != peer && self.direct_link(*relay).is_some());
        let next = relays.iter().cycle().skip(asked.checked_rem(relays.len())?);
        let asking = next.take(ASKED_MAX.min(relays.len())).map(|&relay| {
            Box::pin(async move {
                let tunnel = self.ask_for_tunnel(relay, peer).await;
                tunnel.map(|tunnel| (tunnel, relay))
            })
        });
        let (first, _) = select_ok(asking).await.ok()?;
        Some(first)
    }

    async fn ask_for_tunnel(&self, next: NodeId, target: NodeId) -> Result<Tunnel, AskError> {
        let link = self.direct_link(next).ok_or(AskError::NoLink)?;
        let body = [network::head(TUNNEL), wire::written(&target)].concat();
        let answer = timeout(SILENCE_MAX, link.request_tunnel(&body)).await;
        let answer = answer.map_err(|_| AskError::Silent(SILENCE_MAX))?;
        answer.map_err(AskError::Link)
    }

    fn direct_link(&self, peer: NodeId) -> Option<Link> {
        self.peers.link(peer).filter(|link| !link.is_relayed())
    }
}

/// How long a direct link has to last before it replaces a relayed one. Each break stalls the link's traffic for seconds, so
/// the time doubles for a link that flaps.
#[derive(Debug, Default)]
pub(super) struct Hold {
    /// When a direct link last replaced a relayed one, and after what time.
    last: Option<(Instant, Duration)>,
}

impl Hold {
    /// The time for a link that is relayed from `now` on.
    pub(super) fn next(&self, now: Instant) -> Duration {
        match self.last {
            Some((at, held)) if now < at + HOLD_MAX => (held * 2).min(HOLD_MAX),
            _ => HOLD_MIN,
        }
    }

    pub(super) const fn handle_direct(&mut self, held: Duration, now: Instant) {
        self.last = Some((now, held));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hold_doubles_while_a_link_flaps_and_begins_anew_once_it_has_lasted() {
        let (mut hold, mut now) = (Hold::default(), Instant::now());
        let mut break_after = |lasted_secs| {
            now += Duration::from_secs(lasted_secs);
            let held = hold.next(now);
            now += held;
            hold.handle_direct(held, now);
            held.as_secs()
        };
        let holds = [1, 1, 319, 1, 1, 1, 1, 1, 320].map(&mut break_after);
        assert_eq!(holds, [5, 10, 20, 40, 80, 160, 320, 320, 5]);
    }
}
