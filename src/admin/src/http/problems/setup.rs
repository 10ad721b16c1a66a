// SPDX-License-Identifier: Apache-2.0
//! The problems of a node's files and settings.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::time::Duration;

use corqtt_auth::{MissingRole, OldFile};
use corqtt_settings::agreement::{Difference, Kind};

use super::peers::Peers;
use super::report::{LOSS_SHOWN, Part, Report};
use super::selectors::Selectors;
use crate::http::files::{FileCheck, Reloaded};
use crate::http::sources::Sources;

/// A rollout changes or restarts another node more often than this.
const ROLLOUT_STEP_MAX: Duration = Duration::from_secs(20);
/// A younger difference may only be a change that is on its way.
const DIFFERENCE_SHOWN_AFTER: Duration = Duration::from_secs(2);
const OLD_FILE_SHOWN: Duration = Duration::from_secs(24 * 3600);
const KEYS_SHOWN_MAX: usize = 6;
/// The usual default of 1,024 open files leaves room for fewer connections.
const CONNECTIONS_FEW: u64 = 1024;

pub(super) struct Setup {
    /// `None` while the files are being checked.
    files: Option<FileCheck>,
    not_applied: Vec<Reloaded>,
    old_files: Vec<OldFile>,
    admits_nobody: bool,
    missing_role: Option<MissingRole>,
    /// The cluster would share its roles and common rules if all nodes had the same.
    awaits_equal_definitions: bool,
    differences: Vec<(Difference, Duration)>,
    /// `mqtt.limits.connections`, and the limit in force.
    connections: (Option<u64>, u64),
    selectors: Selectors,
    peers: Peers,
}

impl Setup {
    /// Only with `names_topics` do the problems have topics of clients.
    pub(super) async fn of(sources: &Sources, names_topics: bool) -> Self {
        let (files, agreement) = (&sources.api.files, &sources.api.agreement);
        let of_mqtt = sources.auth_admin.as_ref().and_then(|auth| auth.old_file());
        let connections = sources.settings.borrow()["mqtt"]["limits"]["connections"].as_u64();
        let (checked, selectors) =
            tokio::join!(files.check(), Selectors::of(sources, names_topics));
        Self {
            files: checked,
            not_applied: files.not_applied(),
            old_files: of_mqtt
                .into_iter()
                .chain(sources.login.old_file())
                .collect(),
            admits_nobody: sources
                .auth_admin
                .as_ref()
                .is_some_and(|auth| auth.admits_nobody()),
            missing_role: sources
                .auth_admin
                .as_ref()
                .and_then(|auth| auth.missing_role()),
            awaits_equal_definitions: (sources.auth_admin.as_ref().zip(sources.cluster.as_ref()))
                .is_some_and(|(auth, cluster)| auth.awaits_equal_definitions(cluster)),
            differences: agreement.differences(&sources.profile()),
            connections: (connections, sources.maxima.connections),
            selectors,
            peers: Peers::of(sources),
        }
    }

    fn report_files(&self, to: &mut Report<'_>) {
        to.about("", "system");
        for item in self.not_applied.iter().filter(|item| !item.is_refused()) {
            to.note(true, &item.why);
        }
        if let Some(files) = &self.files {
            to.note(
                files.has_new_kafka_file,
                "the file of the Kafka bridge has changed; restart the broker to apply that",
            );
            if !files.unread_keys.is_empty() {
                let keys = abridged(&files.unread_keys);
                to.warning_or_note(
                    files.unread_for >= ROLLOUT_STEP_MAX,
                    &format!("its files have changed in {keys}, and it has not read them; run corqtt ctl reload"),
                );
            }
        }
        to.block_restart();
        to.note(self.files.is_none(), "its changed files are being checked");
        let start_problems = self.files.as_ref().map(|files| &*files.start_problems);
        let start_problems = start_problems.unwrap_or_default();
        for why in start_problems {
            to.error(
                true,
                &format!("it would not start again; mend that, and run corqtt ctl reload: {why}"),
            );
        }
        // the check finds the same errors, and also notices when a settings file is mended
        let is_told = |item: &&Reloaded| {
            item.of == "broker" || start_problems.iter().any(|why| why.contains(&item.why))
        };
        let refused = self.not_applied.iter().filter(|item| item.is_refused());
        for item in refused.filter(|item| !is_told(item)) {
            let (what, owner, why) = (&item.what, &item.of, &item.why);
            to.error(true, &format!("its reload was refused, so {what} ({owner}) stay as they were; mend that, and run corqtt ctl reload: {why}"));
        }
    }

    fn report_differences(&self, to: &mut Report<'_>) {
        to.about("", "system");
        let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for (difference, age) in &self.differences {
            if *age >= DIFFERENCE_SHOWN_AFTER {
                let group = (
                    *age >= ROLLOUT_STEP_MAX,
                    difference.kind,
                    &difference.others,
                );
                groups.entry(group).or_default().push(&difference.key);
            }
        }
        for ((has_lasted, kind, others), keys) in groups {
            let shown = abridged(&keys);
            let others = others.join(", ");
            let difference = match kind {
                Kind::Lacks => format!("it lacks {shown}, unlike {others}"),
                Kind::Alone => format!("it has {shown}, unlike {others}"),
                Kind::Differs => format!("it differs from {others} in {shown}"),
            };
            let is_definition =
                |key: &&str| matches!(*key, "auth.conf-path.roles" | "auth.conf-path.acl");
            let step = match has_lasted {
                _ if self.awaits_equal_definitions && keys.iter().any(is_definition) => {
                    "each node uses its own roles and common rules until the files agree; to give all nodes those of one, run corqtt ctl roles share with the --url of that node"
                }
                true if keys.iter().all(|key| key.ends_with("conf-path.users")) => {
                    "compare corqtt ctl users at these nodes with --url, and delete or add again each user that differs"
                }
                true => {
                    "give all nodes the same files, run corqtt ctl reload, and restart the nodes that it names; cluster.may-differ lists what is meant to differ"
                }
                false => "a rollout may be under way",
            };
            to.warning_or_note(has_lasted, &format!("{difference}; {step}"));
        }
    }

    fn report_open_files(&self, to: &mut Report<'_>) {
        let (wanted, possible) = self.connections;
        to.about("", "system");
        to.warning(
            (1..wanted.unwrap_or(CONNECTIONS_FEW)).contains(&possible),
            &format!("its limit of open files leaves room for only {possible} connections; raise it with LimitNOFILE or ulimit -n, or set mqtt.limits.connections to {possible} or less"),
        );
    }
}

fn abridged(keys: &[impl Borrow<str>]) -> String {
    let mut shown = keys[..keys.len().min(KEYS_SHOWN_MAX)].join(", ");
    if keys.len() > KEYS_SHOWN_MAX {
        shown += &format!(" and {} more keys", keys.len() - KEYS_SHOWN_MAX);
    }
    shown
}

impl Part for Setup {
    fn report(&self, to: &mut Report<'_>) {
        self.report_files(to);
        self.report_differences(to);
        self.report_open_files(to);
        self.selectors.report(to);
        self.peers.report(to);
        to.about("the users file", "auth");
        to.error(self.admits_nobody, "has no users, so no client can log in; add one, or put back a copy of the file, with restore-users: true if it is YAML");
        if let Some(MissingRole { role, user, users }) = &self.missing_role {
            to.warning(true, &format!("lacks roles of {users} user(s), who are refused, first the role {role:?} of {user:?}; put the role back under roles, or take it from its users"));
        }
        for OldFile { path, rewritten_at } in &self.old_files {
            to.about(format!("the users file {}", path.display()), "auth");
            match rewritten_at.map(|at| at.elapsed()) {
                None => to.warning(true, "is an old copy, and is ignored; replace it with the file of another node, or let the broker write to it"),
                Some(age) if age < OLD_FILE_SHOWN => to.warning_or_note(
                    age < LOSS_SHOWN,
                    "was replaced by an old copy, which is ignored and has changed no user; deliver settings without the users files, or add restore-users: true to go back to that copy",
                ),
                Some(_) => {}
            }
        }
    }
}
