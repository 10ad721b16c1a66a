// SPDX-License-Identifier: Apache-2.0
//! What the import tells the operator.

use std::fmt::{self, Display};

use super::directive::Directive;

#[derive(Default)]
pub(super) struct Report {
    defaults: Vec<&'static str>,
    notes: Vec<(Directive, String)>,
    problems: Vec<(Directive, String)>,
}

impl Report {
    /// A difference that no line of the file is about.
    pub(super) fn differing_default(&mut self, text: &'static str) {
        self.defaults.push(text);
    }

    /// A difference that gives nobody more access.
    pub(super) fn note(&mut self, at: &Directive, text: impl Into<String>) {
        self.notes.push((at.clone(), text.into()));
    }

    /// A difference that the operator has to decide on. It makes the exit code 1.
    pub(super) fn problem(&mut self, at: &Directive, text: impl Into<String>) {
        self.problems.push((at.clone(), text.into()));
    }

    pub(super) fn has_problems(&self) -> bool {
        !self.problems.is_empty()
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "defaults that differ:")?;
        for text in &self.defaults {
            writeln!(f, "  {text}")?;
        }
        for (title, entries) in [("notes", &self.notes), ("problems", &self.problems)] {
            let mut entries: Vec<_> = entries.iter().collect();
            entries.sort_by_key(|&(at, _)| (&at.file, at.line));
            if !entries.is_empty() {
                writeln!(f, "{title}:")?;
            }
            for (at, text) in entries {
                writeln!(f, "  {at}: {text}")?;
            }
        }
        Ok(())
    }
}
