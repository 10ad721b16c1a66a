// SPDX-License-Identifier: Apache-2.0
//! The results of a reload: which files took effect, which did not, and why.

pub mod watch;

use std::collections::BTreeSet;

use crate::command_line::Args;
use crate::{ExtendedSettings, Settings, is_reloaded, take_reloaded};

/// The result of reloading one item, such as a listener's certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// A plural noun for the log line, such as "certificates".
    what: &'static str,
    /// The item's owner, such as a listener id.
    of: String,
    /// The log level and the reason if the old version stays in force. `None`: the new version took effect.
    unchanged_because: Option<(log::Level, String)>,
}

impl Outcome {
    /// The new version took effect.
    #[must_use]
    pub fn taken_over(what: &'static str, of: &str) -> Self {
        Self {
            what,
            of: of.to_owned(),
            unchanged_because: None,
        }
    }

    /// The old version stays in force, because the new version is invalid.
    #[must_use]
    pub fn kept(what: &'static str, of: &str, why: impl Into<String>) -> Self {
        Self {
            what,
            of: of.to_owned(),
            unchanged_because: Some((log::Level::Error, why.into())),
        }
    }

    /// The old version stays in force until a restart.
    fn waits(what: &'static str, of: &str, why: String) -> Self {
        Self {
            unchanged_because: Some((log::Level::Warn, why)),
            ..Self::taken_over(what, of)
        }
    }

    #[doc(hidden)]
    pub const fn is_refused(&self) -> bool {
        self.unchanged_because.is_some()
    }

    /// Writes the result to the log.
    pub fn log(&self) {
        let Self { what, of, .. } = self;
        match &self.unchanged_because {
            None => log::info!(of = of.as_str(); "{what} read again"),
            Some((level, why)) => {
                log::log!(*level, of = of.as_str(); "{what} stay as they were: {why}");
            }
        }
    }
}

/// Most settings are read only at start. Returns an outcome that says so if they have changed or become invalid.
#[must_use]
pub fn settings(args: &Args, in_force: &Settings) -> Option<Outcome> {
    settings_with(args, in_force, |_| Vec::new()).pop()
}

/// As [`settings`], and passes valid settings to `apply`, which takes over those that can change at run time.
pub fn settings_with(
    args: &Args,
    in_force: &Settings,
    apply: impl FnOnce(&ExtendedSettings) -> Vec<Outcome>,
) -> Vec<Outcome> {
    match ExtendedSettings::load(args, std::env::vars_os()) {
        Ok(now) => {
            let mut outcomes = apply(&now);
            outcomes.extend(changed(in_force, &now).map(|changed| {
                let why = format!("{changed} changed; restart the broker to apply that");
                Outcome::waits("settings", "broker", why)
            }));
            outcomes
        }
        Err(error) => {
            let problems: Vec<_> = error.problems().iter().map(ToString::to_string).collect();
            let problems = problems.join("; ");
            let why = format!("with what is written now it would not start: {problems}");
            vec![Outcome::kept("settings", "broker", why)]
        }
    }
}

/// The names of the settings that differ. The field `in_force` covers the keys that [`Settings`] has no field for.
fn changed(before: &Settings, now: &Settings) -> Option<String> {
    let meaning = |settings: &Settings| Settings {
        named: Vec::new(),
        notices: Vec::new(),
        ..settings.clone()
    };
    let mut reloaded = meaning(before);
    take_reloaded(&mut reloaded.in_force, &now.in_force);
    if reloaded == meaning(now) {
        return None;
    }
    let values = |settings: &Settings| -> BTreeSet<(String, String)> {
        let named = settings.named.iter();
        named
            .map(|named| (named.name.clone(), named.value.clone()))
            .collect()
    };
    let names: BTreeSet<String> = values(before)
        .symmetric_difference(&values(now))
        .map(|(name, _)| name.clone())
        .filter(|name| !is_reloaded(name))
        .collect();
    if names.is_empty() {
        // `named` omits the listener blocks and masks secrets, so one of those has changed
        return Some("mqtt.listeners or a secret".to_owned());
    }
    Some(names.into_iter().collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(flags: &[&str]) -> (Args, Settings) {
        let args = crate::args::parse(flags.iter().map(Into::into)).expect("flags");
        let settings = Settings::load(&args, []).expect("settings");
        (args, settings)
    }

    #[test]
    fn what_did_not_change_is_not_told() {
        let (_, before) = with(&["--tcp=:1001", "--http=off"]);
        let mut now = before.clone();
        now.named[0].origin = "corqtt.yml:7".to_owned();
        assert_eq!(changed(&before, &now), None);
    }

    #[test]
    fn what_changed_is_named_whether_it_came_went_or_has_another_value() {
        let (_, before) = with(&["--tcp=:1001", "--shards=1"]);
        let (_, now) = with(&["--tcp=:1002", "--runtime=epoll"]);
        let changed = changed(&before, &now);
        assert_eq!(changed.as_deref(), Some("mqtt.tcp, runtime, shards"));
    }

    #[test]
    fn a_key_of_the_extended_settings_is_named_too() {
        let (_, before) = with(&["--forwarded-from=10.0.0.1"]);
        let (_, now) = with(&["--forwarded-from=10.0.0.2"]);
        let changed = changed(&before, &now);
        assert_eq!(changed.as_deref(), Some("mqtt.forwarded-from"));
    }

    #[test]
    fn what_is_not_shown_is_told_all_the_same() {
        let (_, before) = with(&["--redis-pass=a"]);
        let (_, now) = with(&["--redis-pass=b"]);
        let changed = changed(&before, &now);
        assert_eq!(changed.as_deref(), Some("mqtt.listeners or a secret"));
    }

    #[test]
    fn settings_that_cannot_be_read_any_more_are_told_with_their_problems() {
        let (_, before) = with(&[]);
        let args = crate::args::parse(["--conf=/nowhere/corqtt.yml".into()]).expect("flags");
        let outcome = settings(&args, &before).expect("something to tell");
        let (level, why) = outcome.unchanged_because.expect("a reason");
        assert_eq!(level, log::Level::Error);
        assert!(why.contains("would not start") && why.contains("/nowhere/corqtt.yml"));
    }
}
