// SPDX-License-Identifier: Apache-2.0
//! How much a list or a buffer holds.

use std::iter::Sum;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    pub count: u64,
    pub bytes: u64,
}

impl Size {
    pub(crate) const fn add(&mut self, value: &[u8]) {
        self.count += 1;
        self.bytes += value.len() as u64;
    }
}

impl Sum for Size {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), |sum, size| Self {
            count: sum.count + size.count,
            bytes: sum.bytes + size.bytes,
        })
    }
}
