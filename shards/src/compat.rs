// SPDX-License-Identifier: Apache-2.0
//! Former public names, so that programs written against a release still compile.

use crate::config::Config;

impl Config {
    /// The former name of [`Config::stream_count`].
    #[deprecated(note = "renamed to `stream_count`")]
    #[must_use]
    pub const fn lanes(&self) -> u8 {
        self.stream_count()
    }
}
