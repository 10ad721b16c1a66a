// SPDX-License-Identifier: Apache-2.0
//! One attempt to link with a peer.

use std::net::SocketAddr;
use std::sync::Arc;

use corqtt_quic::{Endpoint, Link, LinkError, Tunnel};

use super::hello::Hello;
use super::shared::Shared;
use crate::carrier::Carrier;
use crate::entry::NodeId;
use crate::machine::Machine;

/// The state that the tasks of all outgoing links share.
#[derive(Clone)]
pub(crate) struct Dialler {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(super) shared: Arc<Shared>,
    pub(crate) carrier: Arc<dyn Carrier>,
}

impl Dialler {
    /// Dials `address`, in a tunnel if there is one, and checks that the node there is `peer` and may link with this node.
    pub(super) async fn dial(
        &self,
        peer: NodeId,
        address: SocketAddr,
        tunnel: Option<Tunnel>,
    ) -> Result<Link, LinkError> {
        let hello = self.shared.hello();
        let level = self.shared.raft.look(Machine::protocol_level);
        let encoded = hello.encode();
        let link = self
            .endpoint
            .dial_through(tunnel, address, &encoded)
            .await?;
        let refusal = match Hello::decode(link.answer()) {
            None => Some("the peer's hello has an unknown version"),
            Some(answer) if answer.node != peer => Some("another node answers at this address"),
            Some(answer) => hello.refusal(&answer, level),
        };
        match refusal {
            None => Ok(link),
            Some(cause) => {
                link.close(cause);
                Err(LinkError::Refused(cause.to_owned()))
            }
        }
    }
}
