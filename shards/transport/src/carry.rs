// SPDX-License-Identifier: Apache-2.0
//! Holds the bytes that one read leaves for the next: an incomplete packet, or whole packets that have to wait.
//!
//! An idle connection holds nothing, and neither does one whose packets arrive whole and are handled at once.

/// From this size on (bytes), an incomplete packet is collected in a buffer of its own, which a large payload then shares.
pub const LARGE_PACKET_BYTES_MIN: usize = 16 * 1024;

/// The initial capacity of a large packet's buffer, unless the packet is smaller or more has already arrived. The buffer
/// then doubles. Memory of this size is usually mapped separately: the kernel provides it page by page as it is written, and
/// takes it back when it is freed. A half-sent packet in such a buffer costs only the bytes that have arrived, and does not
/// fragment the heap.
pub const LARGE_BUFFER_BYTES: usize = 256 * 1024;

/// What an earlier read left over.
#[derive(Debug, Default)]
pub enum Carry {
    /// Nothing is left over.
    #[default]
    Empty,
    /// Bytes to be put before the next read, such as the beginning of a small packet, or whole packets that had to wait.
    Small(Vec<u8>),
    /// A large packet that is being collected; `bytes.len() <= packet_bytes`. Beyond [`LARGE_BUFFER_BYTES`] the capacity
    /// of a new buffer grows with the received bytes, not with the announced size.
    Large {
        /// What came so far.
        bytes: Vec<u8>,
        /// Size of the packet, fixed header included.
        packet_bytes: u32,
        /// The buffer has held an earlier packet, so all of it takes memory.
        is_reused: bool,
    },
}

impl Carry {
    /// Saves `rest`, the unprocessed end of a read. `packet_bytes` is the size of the packet that `rest` begins with, if
    /// known. `spare` may have an empty buffer for a large packet of that size.
    #[must_use]
    pub fn keep(
        rest: &[u8],
        packet_bytes: Option<usize>,
        spare: impl FnOnce(usize) -> Option<Vec<u8>>,
    ) -> Self {
        match packet_bytes {
            _ if rest.is_empty() => Self::Empty,
            Some(packet_bytes)
                if packet_bytes >= LARGE_PACKET_BYTES_MIN && rest.len() < packet_bytes =>
            {
                Self::large(rest, packet_bytes, spare(packet_bytes))
            }
            _ => Self::Small(rest.to_vec()),
        }
    }

    fn large(rest: &[u8], packet_bytes: usize, spare: Option<Vec<u8>>) -> Self {
        let is_reused = spare.is_some();
        let first_bytes = packet_bytes.min(LARGE_BUFFER_BYTES.max(rest.len()));
        let mut bytes = spare.unwrap_or_else(|| Vec::with_capacity(first_bytes));
        bytes.extend_from_slice(rest);
        Self::Large {
            bytes,
            // Remaining Length has 28 bits
            packet_bytes: packet_bytes as u32,
            is_reused,
        }
    }

    /// The memory that the leftover bytes take. For a new large buffer, only the pages that were written.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::Small(bytes)
            | Self::Large {
                bytes,
                is_reused: true,
                ..
            } => bytes.capacity(),
            Self::Large { bytes, .. } => bytes
                .len()
                .next_multiple_of(PAGE_BYTES)
                .min(bytes.capacity()),
        }
    }

    /// Nothing is left over.
    #[inline]
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }
}

/// The largest page size of this architecture.
const PAGE_BYTES: usize = if cfg!(target_arch = "x86_64") {
    4 << 10
} else {
    64 << 10
};

/// Grows a large packet's buffer if it is full: by its current length, at least [`LARGE_BUFFER_BYTES`], but never beyond the
/// end of the packet.
pub fn reserve_for_read(bytes: &mut Vec<u8>, packet_bytes: usize) {
    let missing = packet_bytes.saturating_sub(bytes.len());
    if bytes.capacity() == bytes.len() {
        bytes.reserve_exact(missing.min(bytes.len().max(LARGE_BUFFER_BYTES)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_read_keeps_nothing() {
        assert!(Carry::keep(&[], None, |_| None).is_empty());
    }

    #[test]
    fn the_beginning_of_a_small_packet_is_kept_small() {
        assert!(
            matches!(Carry::keep(b"\x30", None, |_| None), Carry::Small(bytes) if bytes == b"\x30")
        );
        assert!(matches!(
            Carry::keep(b"\x30\x10abc", Some(18), |_| None),
            Carry::Small(_)
        ));
    }

    #[test]
    fn memory_grows_with_what_came_not_with_what_was_announced() {
        let Carry::Large {
            mut bytes,
            packet_bytes,
            is_reused: false,
        } = Carry::keep(b"\x30\xff\xff\xff\x7f", Some(268_435_460), |_| None)
        else {
            panic!("a large packet");
        };
        assert!(bytes.capacity() <= LARGE_BUFFER_BYTES);
        for _ in 0..10 {
            bytes.resize(bytes.capacity(), 0);
            let before = bytes.len();
            reserve_for_read(&mut bytes, packet_bytes as usize);
            assert!(bytes.capacity() > before);
            assert!(bytes.capacity() <= 2 * before);
        }
    }

    #[test]
    fn a_reused_buffer_counts_in_full() {
        let spare = |bytes| Some(Vec::with_capacity(bytes));
        let carry = Carry::keep(b"\x30\xfc\xff\x3f", Some(1 << 20), spare);
        assert_eq!(carry.memory_bytes(), 1 << 20);
    }

    #[test]
    fn room_ends_with_the_packet() {
        let mut bytes = vec![0; 20_000];
        bytes.shrink_to_fit();
        reserve_for_read(&mut bytes, 20_010);
        assert_eq!(bytes.capacity(), 20_010);
    }
}
