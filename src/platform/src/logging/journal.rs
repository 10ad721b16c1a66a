// SPDX-License-Identifier: Apache-2.0
//! Priorities for systemd's journal, which reads them from the start of each line; see sd-daemon(3).

use std::os::fd::AsFd;

use log::Level;

/// Whether `output` leads to the journal. The variable alone does not tell, because a child with other outputs inherits it.
pub(super) fn is_behind(output: impl AsFd) -> bool {
    let (Ok(stream), Ok(file)) = (std::env::var("JOURNAL_STREAM"), rustix::fs::fstat(output))
    else {
        return false;
    };
    stream == format!("{}:{}", file.st_dev, file.st_ino)
}

pub(super) const fn prefix(level: Level) -> &'static str {
    match level {
        Level::Error => "<3>",
        Level::Warn => "<4>",
        Level::Info => "<6>",
        Level::Debug | Level::Trace => "<7>",
    }
}
