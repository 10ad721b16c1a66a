// SPDX-License-Identifier: Apache-2.0
//! Limits the handshakes of unauthenticated callers, without letting one address lock out the others.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::oneshot;

/// How many callers may be in their handshake at once.
pub(crate) const HANDSHAKE_SLOTS_MAX: usize = 64;

/// The handshake slots of one listening socket.
///
/// A new caller always gets a slot. If all are taken, the address with the most slots loses its oldest one. A real peer
/// needs its slot for only milliseconds, so the oldest slot most likely belongs to a caller that stalls. There is no fixed
/// limit per address, because nodes may share an address with each other and with an attacker.
#[derive(Clone, Debug, Default)]
pub struct HandshakeSlots(Arc<Mutex<Vec<Taken>>>);

#[derive(Debug)]
struct Taken {
    by: IpAddr,
    /// Never sends. Dropping this sender revokes the slot.
    slot: oneshot::Sender<Infallible>,
}

/// The right to run one handshake. Dropping the slot frees it.
#[derive(Debug)]
pub struct HandshakeSlot(oneshot::Receiver<Infallible>);

impl HandshakeSlots {
    /// Takes a slot for a caller from the address `from`, revoking another slot if all are taken.
    #[must_use]
    pub fn take(&self, from: IpAddr) -> HandshakeSlot {
        let (slot, taken_away) = oneshot::channel();
        let by = address_group(from);
        let mut taken = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        taken.retain(|taken| !taken.slot.is_closed());
        taken.push(Taken { by, slot });
        if taken.len() > HANDSHAKE_SLOTS_MAX {
            let slots_of = |at: &usize| {
                let by = taken[*at].by;
                taken.iter().filter(|taken| taken.by == by).count()
            };
            // `max_by_key` returns the last of equal elements, which in reverse order is the oldest
            let oldest_of_most = (0..taken.len()).rev().max_by_key(slots_of);
            taken.remove(oldest_of_most.expect("there are some"));
        }
        HandshakeSlot(taken_away)
    }
}

impl HandshakeSlot {
    /// Runs the handshake `proof`, then frees the slot. Returns `None` if the slot was revoked first.
    pub async fn prove<T>(self, proof: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            proved = proof => Some(proved),
            _ = self.0 => None,
        }
    }
}

/// The address under which a caller's slots are counted. For IPv6 that is the /64, which usually belongs to one customer.
fn address_group(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_lost(slot: &mut HandshakeSlot) -> bool {
        slot.0.try_recv() == Err(oneshot::error::TryRecvError::Closed)
    }

    fn v4(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    #[test]
    fn who_has_most_places_loses_the_oldest_of_them() {
        let slots = HandshakeSlots::default();
        let mut peer = slots.take(v4(1));
        let mut stranger: Vec<_> = (1..HANDSHAKE_SLOTS_MAX)
            .map(|_| slots.take(v4(2)))
            .collect();
        let mut next = slots.take(v4(3));
        let lost: Vec<_> = stranger.iter_mut().map(is_lost).collect();
        assert_eq!(lost.iter().position(|is_lost| *is_lost), Some(0));
        assert_eq!(lost.iter().filter(|is_lost| **is_lost).count(), 1);
        assert!(!is_lost(&mut peer));
        assert!(!is_lost(&mut next));
    }

    #[test]
    fn a_place_that_was_given_back_is_free() {
        let slots = HandshakeSlots::default();
        let mut first = slots.take(v4(1));
        for _ in 0..2 * HANDSHAKE_SLOTS_MAX {
            drop(slots.take(v4(1)));
        }
        assert!(!is_lost(&mut first));
    }

    #[test]
    fn all_addresses_of_a_customer_are_one() {
        let slots = HandshakeSlots::default();
        let mut peer = slots.take(v4(1));
        let address = |host: u16| Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, host).into();
        let _stranger: Vec<_> = (0..100).map(|host| slots.take(address(host))).collect();
        assert!(!is_lost(&mut peer));
        assert_eq!(
            address_group("::ffff:10.0.0.1".parse().expect("an address")),
            v4(1)
        );
    }
}
