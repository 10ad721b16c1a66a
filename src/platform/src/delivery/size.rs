// SPDX-License-Identifier: Apache-2.0
//! The size of a request that a receiver has turned out to take. Receivers do not tell their limits.

use std::time::Instant;

/// Halves after a failure, and doubles with each success once its hold is over.
#[derive(Debug)]
pub struct SizeLimit {
    bytes: usize,
    bytes_max: usize,
    held_until: Option<Instant>,
}

impl SizeLimit {
    #[must_use]
    pub const fn new(bytes: usize, bytes_max: usize) -> Self {
        Self {
            bytes,
            bytes_max,
            held_until: None,
        }
    }

    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn failed(&mut self, bytes: usize, held_until: Instant) {
        self.bytes = self.bytes.min(bytes / 2).max(1);
        self.held_until = Some(held_until);
    }

    pub fn succeeded(&mut self, now: Instant) {
        if self.held_until.is_none_or(|until| until <= now) {
            self.bytes = (self.bytes * 2).min(self.bytes_max);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_size_is_halved_held_and_raised_again() {
        let (mut limit, start) = (SizeLimit::new(1000, 1000), Instant::now());
        let later = start + Duration::from_secs(1);
        limit.failed(600, later);
        limit.succeeded(start);
        assert_eq!(limit.bytes(), 300);
        let raised = [(); 2].map(|()| {
            limit.succeeded(later);
            limit.bytes()
        });
        assert_eq!(raised, [600, 1000]);
    }
}
