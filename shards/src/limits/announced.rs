// SPDX-License-Identifier: Apache-2.0
//! What CONNACK announces. A connection keeps those values when the settings are reloaded.

use corqtt_session::Limits;

use crate::config::{Capabilities, Config};

/// Names the values that a connection was told. The default stands for the current ones, and applies until CONNACK.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Announcement(u16);

/// The limits for the packets of one connection. Only their announced fields are older than the settings.
#[derive(Clone, Debug)]
pub(crate) struct Announced {
    pub(crate) capabilities: Capabilities,
    pub(crate) session: Limits,
}

impl Announced {
    fn of(config: &Config) -> Self {
        Self {
            capabilities: config.capabilities.clone(),
            session: config.session.clone(),
        }
    }

    fn announces_the_same(&self, other: &Self) -> bool {
        let fields = |Self {
                          capabilities: of,
                          session,
                      }: &Self| {
            let filters = (of.wildcards, of.subscription_ids, of.shared);
            let maxima = (session.receive_maximum, session.topic_alias_maximum);
            (of.packet_bytes_max, of.maximum_qos, filters, maxima)
        };
        fields(self) == fields(other)
    }
}

/// Each distinct set of values that was in force since the start, behind the current one.
#[derive(Debug)]
pub(crate) struct Announcements {
    all: Vec<Announced>,
    latest: Announcement,
}

impl Announcements {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            all: vec![Announced::of(config); 2],
            latest: Announcement(1),
        }
    }

    /// What the next CONNACK announces.
    pub(crate) const fn latest(&self) -> Announcement {
        self.latest
    }

    #[inline]
    pub(crate) fn get(&self, announcement: Announcement) -> &Announced {
        &self.all[usize::from(announcement.0)]
    }

    pub(super) fn set_memory_full(&mut self, is_full: bool) {
        for announced in &mut self.all {
            announced.session.memory_full = is_full;
        }
    }

    /// After 65,535 distinct sets, a new one replaces the latest for its connections too.
    pub(super) fn reload(&mut self, config: &Config) {
        let mut new = Announced::of(config);
        new.session.memory_full = self.all[0].session.memory_full;
        let known = self.all[1..]
            .iter()
            .position(|of| of.announces_the_same(&new));
        let index = known.map_or(self.all.len(), |at| at + 1);
        self.latest = u16::try_from(index).map_or(self.latest, Announcement);
        let index = usize::from(self.latest.0);
        self.all.resize(self.all.len().max(index + 1), new.clone());
        for announced in &mut self.all {
            announced.session.alias_bytes_max = new.session.alias_bytes_max;
        }
        (self.all[index], self.all[0]) = (new.clone(), new);
    }
}
