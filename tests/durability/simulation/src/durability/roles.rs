// SPDX-License-Identifier: Apache-2.0
//! The clients of the scenario. No client's filters overlap, so each client should get each message once.

use super::super::history::matches;

pub(super) const TOPICS: [&str; 4] = ["t/0", "t/1", "s/1", "s/2"];

#[derive(Debug)]
pub(crate) struct Role {
    pub(crate) client_id: &'static str,
    /// Each filter with its QoS.
    pub(super) filters: &'static [(&'static str, u8)],
    pub(super) publishes: bool,
    /// The session ends with its connection.
    pub(super) is_clean: bool,
    /// The client stays away for a while after it leaves.
    pub(super) sleeps: bool,
}

const GROUP_1: (&str, u8) = ("$share/one/s/1", 1);
const GROUP_2: (&str, u8) = ("$share/two/s/2", 2);

pub(crate) static ROLES: [Role; 9] = [
    Role::new("publisher", &[]).publishing(),
    Role::new("clean", &[]).publishing().clean(),
    Role::new("both", &[("t/0", 2), ("t/1", 1)]).publishing(),
    Role::new("plain", &[("t/0", 1), ("t/1", 2)]),
    Role::new("wildcard", &[("t/+", 2), ("w/+", 2)]),
    Role::new("sleeper", &[("t/#", 2), ("w/#", 2)]).sleeping(),
    Role::new("member-a", &[GROUP_1, GROUP_2]),
    Role::new("member-b", &[GROUP_2, ("t/1", 2)]).publishing(),
    Role::new("member-c", &[GROUP_1, GROUP_2]).sleeping(),
];

impl Role {
    const fn new(client_id: &'static str, filters: &'static [(&'static str, u8)]) -> Self {
        Self {
            client_id,
            filters,
            publishes: false,
            is_clean: false,
            sleeps: false,
        }
    }

    const fn publishing(mut self) -> Self {
        self.publishes = true;
        self
    }

    const fn clean(mut self) -> Self {
        self.is_clean = true;
        self
    }

    const fn sleeping(mut self) -> Self {
        self.sleeps = true;
        self
    }
}

/// The receiver of one copy of a message: a client, or the members of a shared group together.
#[derive(Debug)]
pub(super) struct Audience {
    pub(super) filter: &'static str,
    pub(super) qos: u8,
    /// Indexes into [`ROLES`].
    pub(super) clients: Vec<usize>,
}

impl Audience {
    pub(super) fn is_group(&self) -> bool {
        self.filter.starts_with("$share/")
    }
}

/// All audiences that subscribe to a topic.
pub(super) fn audiences(topic: &str) -> Vec<Audience> {
    let mut all: Vec<Audience> = Vec::new();
    for (client, role) in ROLES.iter().enumerate() {
        for &(filter, qos) in role
            .filters
            .iter()
            .filter(|(filter, _)| matches(filter, topic))
        {
            match all
                .iter_mut()
                .find(|other| other.is_group() && other.filter == filter)
            {
                Some(group) => group.clients.push(client),
                None => all.push(Audience {
                    filter,
                    qos,
                    clients: vec![client],
                }),
            }
        }
    }
    all
}
