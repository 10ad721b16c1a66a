// SPDX-License-Identifier: Apache-2.0
//! What a seed draws for a group: its settings, and the kinds of its members.

use corqtt_shards::{DeclaredGroup, GroupSettings};
use corqtt_topics::Strategy;

use super::super::surroundings::TENANTS;
use super::super::world::World;

pub(super) const NAMES: [&str; 2] = ["a", "b"];
const STRATEGIES: [Strategy; 8] = [
    Strategy::RoundRobin,
    Strategy::RoundRobin,
    Strategy::Random,
    Strategy::LocalFirst,
    Strategy::Sticky,
    Strategy::HashClient,
    Strategy::HashTopic,
    Strategy::HashTopic,
];
const FIRST_ORDERED: usize = 4;
const WINDOWS: [Option<u16>; 5] = [None, None, None, Some(1), Some(8)];
const RECEIVE_MAXIMUMS: [Option<u16>; 5] = [None, None, Some(1), Some(3), Some(20)];
/// The time that a member needs for one job.
const WORK_MS: [u64; 4] = [0, 10, 50, 300];
/// The mean interval at which a member leaves or hangs.
const CHANGES_EVERY_MS: [u64; 3] = [1_500, 5_000, 15_000];
/// The mean interval between two bursts of jobs.
const PUBLISHES_EVERY_MS: [u64; 3] = [60, 200, 600];
/// A window that adapts is never smaller.
const WINDOW_MIN: u16 = 2;

/// Why a group's jobs are stored, if they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    Declared,
    /// The first member has a lasting session, and never unsubscribes.
    Member,
    /// All members have clean sessions. The first one never leaves by itself.
    None,
}

/// How long a member's session outlives its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime {
    Clean,
    /// The session expires after so many seconds, and its client never resumes it.
    Expiring(u32),
    Lasting,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Profile {
    pub(super) lifetime: Lifetime,
    /// The QoS that the member asks for, and the one that it has to be granted.
    pub(super) asked_qos: u8,
    pub(super) qos: u8,
    pub(super) receive_maximum: Option<u16>,
    pub(super) work_ms: u64,
    /// The group's jobs would be dropped without this member.
    pub(super) keeps_group: bool,
}

#[derive(Debug)]
pub(super) struct Group {
    pub(super) name: &'static str,
    pub(super) strategy: Strategy,
    pub(super) storage: Storage,
    window: Option<u16>,
    /// What members draw from.
    lifetimes: &'static [Lifetime],
    qos: &'static [u8],
    pub(super) changes_every_ms: u64,
    pub(super) publishes_every_ms: u64,
}

impl Group {
    pub(super) fn draw(world: &mut World, name: &'static str, is_ordered: bool) -> Self {
        use Lifetime::{Clean, Expiring, Lasting};
        let (declared, member) = (Storage::Declared, Storage::Member);
        let storage = world.pick(&[declared, declared, member, member, Storage::None]);
        let lifetimes: [&[Lifetime]; 4] = [
            &[Clean],
            &[Lasting],
            &[Lasting],
            &[Clean, Lasting, Expiring(1), Expiring(5)],
        ];
        Self {
            name,
            strategy: world.pick(&STRATEGIES[usize::from(is_ordered) * FIRST_ORDERED..]),
            storage,
            window: world.pick(&WINDOWS),
            lifetimes: match storage {
                Storage::None => &[Clean],
                _ => world.pick(&lifetimes),
            },
            qos: world.pick::<&[u8]>(&[&[1], &[2], &[2], &[1, 2]]),
            changes_every_ms: world.pick(&CHANGES_EVERY_MS),
            publishes_every_ms: world.pick(&PUBLISHES_EVERY_MS),
        }
    }

    pub(super) fn draw_member(&self, world: &mut World, is_first: bool) -> Profile {
        let lifetime = match self.storage {
            Storage::Member if is_first => Lifetime::Lasting,
            _ => world.pick(self.lifetimes),
        };
        let asked_qos = world.pick(self.qos);
        Profile {
            lifetime,
            asked_qos,
            qos: asked_qos.min(self.qos_max(lifetime)),
            receive_maximum: world.pick(&RECEIVE_MAXIMUMS),
            work_ms: world.pick(&WORK_MS),
            keeps_group: is_first && self.storage != Storage::Declared,
        }
    }

    pub(super) fn filter(&self) -> String {
        format!("$share/{0}/{0}/+", self.name)
    }

    pub(super) const fn is_ordered(&self) -> bool {
        matches!(
            self.strategy,
            Strategy::Sticky | Strategy::HashClient | Strategy::HashTopic
        )
    }

    fn qos_max(&self, lifetime: Lifetime) -> u8 {
        match (self.storage, lifetime) {
            (Storage::Declared, Lifetime::Clean) => 1,
            _ => 2,
        }
    }

    /// Whether every member is granted QoS 2.
    pub(super) fn is_exactly_once(&self) -> bool {
        self.qos == [2] && self.lifetimes.iter().all(|each| self.qos_max(*each) == 2)
    }

    /// A member that holds fewer jobs than this has room, whatever it has done so far.
    pub(super) fn least_room(&self, profile: &Profile) -> usize {
        let window = self.window.unwrap_or(WINDOW_MIN);
        window.min(profile.receive_maximum.unwrap_or(window)).into()
    }
}

/// Gives all nodes the groups' settings.
pub(super) fn configure(world: &mut World, groups: &[Group]) {
    let mut settings = GroupSettings::default();
    for group in groups {
        settings
            .strategies
            .insert(group.name.into(), group.strategy);
        let window = group.window.map(|window| (group.name.to_owned(), window));
        settings.windows.extend(window);
        if group.storage == Storage::Declared {
            let filter = format!("{}/+", group.name);
            let tenant = world.has_tenants.then(|| TENANTS[0].to_owned());
            let declared = DeclaredGroup::new(group.name, &filter, tenant);
            settings.declared.push(declared);
        }
    }
    for node in &mut world.nodes {
        node.set_groups(settings.clone());
    }
}
