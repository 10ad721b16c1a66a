// SPDX-License-Identifier: Apache-2.0
//! When the connections are checked against the CAs and revocation lists that were read again.

/// One pass over the connections runs at a time. A reload during a pass leads to another.
#[derive(Debug, Default)]
pub(crate) struct RevocationPass {
    /// The listeners' count of reloads when the last pass began.
    reloads: u64,
    is_running: bool,
}

impl RevocationPass {
    /// Returns whether a pass begins.
    pub(crate) const fn begin_after(&mut self, reloads: u64) -> bool {
        let begins = !self.is_running && self.reloads != reloads;
        if begins {
            (self.reloads, self.is_running) = (reloads, true);
        }
        begins
    }

    pub(crate) const fn end(&mut self) {
        self.is_running = false;
    }
}
