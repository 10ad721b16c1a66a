// SPDX-License-Identifier: Apache-2.0
//! The list of a node's problems, while its parts add to it.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use utoipa::ToSchema;

use super::ago;
use crate::http::losses::Losses;

/// A loss counts as a problem for this long.
pub(crate) const LOSS_SHOWN: Duration = Duration::from_secs(60);

/// After that, it stays as a note until this time has passed.
const LOSS_NOTED: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct NodeProblem {
    /// `error`; `warning` while the part does its work; or `note`, which is no fault.
    severity: &'static str,
    /// Such as `the webhook backend`; empty for the node itself. Nodes that have the same problem name the same subject.
    subject: String,
    /// What is wrong, and the next step.
    pub(crate) text: String,
    /// The dashboard's page with the details.
    page: &'static str,
    /// The number at the end of `text`, if it counts this node's share of something and so can be summed over nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    count: Option<u64>,
    /// The node must not be restarted while this lasts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    blocks_restart: bool,
}

impl NodeProblem {
    pub(crate) fn is_note(&self) -> bool {
        self.severity == "note"
    }
}

/// Something that has a state.
pub(super) trait Part {
    fn report(&self, to: &mut Report<'_>);
}

pub(super) struct Report<'a> {
    problems: Vec<NodeProblem>,
    subject: String,
    page: &'static str,
    blocks_restart: bool,
    losses: &'a Losses,
}

impl<'a> Report<'a> {
    pub(super) fn of(parts: &[&dyn Part], losses: &'a Losses) -> Vec<NodeProblem> {
        let mut report = Self {
            problems: Vec::new(),
            subject: String::new(),
            page: "",
            blocks_restart: false,
            losses,
        };
        for part in parts {
            report.about("", "nodes");
            part.report(&mut report);
        }
        report.problems
    }

    /// Names what the next problems are about.
    pub(super) fn about(&mut self, subject: impl Into<String>, page: &'static str) {
        (self.subject, self.page, self.blocks_restart) = (subject.into(), page, false);
    }

    /// The next problems, up to the next subject, are reasons not to restart the node.
    pub(super) const fn block_restart(&mut self) {
        self.blocks_restart = true;
    }

    pub(super) fn error(&mut self, is_so: bool, text: &str) {
        self.add("error", is_so, text);
    }

    pub(super) fn warning(&mut self, is_so: bool, text: &str) {
        self.add("warning", is_so, text);
    }

    pub(super) fn note(&mut self, is_so: bool, text: &str) {
        self.add("note", is_so, text);
    }

    /// A warning if `is_fault`, and otherwise a note.
    pub(super) fn warning_or_note(&mut self, is_fault: bool, text: &str) {
        self.add(if is_fault { "warning" } else { "note" }, true, text);
    }

    /// Ends the problem that was just added with a count, such as `waiting events: 3`.
    pub(super) fn append_count(&mut self, what: &str, count: u64) {
        if let Some(problem) = self.problems.last_mut() {
            problem.text += &format!("; {what}: {count}");
            problem.count = Some(count);
        }
    }

    /// Warns while a counter has risen lately, and then keeps a note for a day.
    pub(super) fn loss(&mut self, count: u64, text: &str) {
        match (count > 0).then(|| self.unchanged_for(count, text)) {
            Some(age) if age < LOSS_SHOWN => self.warning(true, text),
            Some(age) if age < LOSS_NOTED => {
                self.note(
                    true,
                    &format!("{text}; that last happened {}", ago(age.as_secs())),
                );
            }
            _ => {}
        }
    }

    /// Whether the subject's counter `name` has risen lately.
    pub(super) fn has_risen(&self, count: u64, name: &str) -> bool {
        count > 0 && self.unchanged_for(count, name) < LOSS_SHOWN
    }

    pub(super) fn unchanged_for(&self, count: u64, name: &str) -> Duration {
        self.losses
            .since_rise(format!("{} {name}", self.subject), count)
    }

    fn add(&mut self, severity: &'static str, is_so: bool, text: &str) {
        if is_so {
            let text = format!("{} {text}", self.subject).trim_start().to_owned();
            self.problems.push(NodeProblem {
                severity,
                subject: self.subject.clone(),
                text,
                page: self.page,
                count: None,
                blocks_restart: self.blocks_restart,
            });
        }
    }
}

impl<T: Part> Part for Arc<T> {
    fn report(&self, to: &mut Report<'_>) {
        T::report(self, to);
    }
}

impl<T: Part> Part for Option<T> {
    fn report(&self, to: &mut Report<'_>) {
        self.iter().for_each(|part| part.report(to));
    }
}

impl<T: Part> Part for Vec<T> {
    fn report(&self, to: &mut Report<'_>) {
        self.iter().for_each(|part| part.report(to));
    }
}
