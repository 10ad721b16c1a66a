// SPDX-License-Identifier: Apache-2.0
//! Counts a listener's connections without a stream, which no limit of the shards sees: handshakes, mostly.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};

use corqtt_port::locks::lock;
use corqtt_shards::Limited;
use tokio::sync::Semaphore;

const UNUSED_MAX: usize = 1024;
/// Above this many, a client first proves that it receives at its address, so that forged addresses take no slot.
const UNVALIDATED_MAX: usize = UNUSED_MAX / 4;
/// Handshakes that go on beyond `connect-timeout`. They leave most slots to those that finish in time.
const SLOW_MAX: usize = UNUSED_MAX / 8;

pub(super) struct Unused {
    /// `connections-per-ip`; 0 is no limit.
    per_ip_max: u32,
    pub(super) slow_handshakes: Semaphore,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    total: usize,
    per_ip: HashMap<IpAddr, u32>,
}

/// Counts one connection until it is dropped.
pub(super) struct Slot {
    unused: Arc<Unused>,
    ip: Option<IpAddr>,
}

impl Unused {
    pub(super) fn new(per_ip_max: u32) -> Arc<Self> {
        Arc::new(Self {
            per_ip_max,
            slow_handshakes: Semaphore::new(SLOW_MAX),
            counts: Mutex::default(),
        })
    }

    /// Whether a new client must validate its address first.
    pub(super) fn is_busy(&self) -> bool {
        lock(&self.counts).total >= UNVALIDATED_MAX
    }

    /// `validated` is `None` for an address that may be forged, which must not use up its real owner's share.
    pub(super) fn take(self: &Arc<Self>, validated: Option<IpAddr>) -> Result<Slot, Limited> {
        let mut counts = lock(&self.counts);
        if counts.total >= UNUSED_MAX {
            return Err(Limited::ConnectRate);
        }
        let ip = validated.filter(|_| self.per_ip_max > 0).map(network);
        if let Some(ip) = ip {
            let count = counts.per_ip.entry(ip).or_default();
            if *count >= self.per_ip_max {
                return Err(Limited::ConnectionsPerIp);
            }
            *count += 1;
        }
        counts.total += 1;
        let unused = self.clone();
        Ok(Slot { unused, ip })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut counts = lock(&self.unused.counts);
        counts.total -= 1;
        if let Some(ip) = self.ip
            && let Some(count) = counts.per_ip.get_mut(&ip)
        {
            *count -= 1;
            if *count == 0 {
                counts.per_ip.remove(&ip);
            }
        }
    }
}

/// An IPv6 /64 counts as one address, as it does on the shards.
fn network(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
        ip => ip,
    }
}
