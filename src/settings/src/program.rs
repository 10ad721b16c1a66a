// SPDX-License-Identifier: Apache-2.0
//! What a program that is built on the broker brings to its settings.

use crate::error::Problem;
use crate::layers::{Origin, Values};
use crate::nearest::nearest;
use crate::table::{self, ROWS};

#[derive(Clone, Default)]
pub struct Program {
    /// The program has a client of its own, so the broker needs no listener.
    pub is_embedded: bool,
    pub has_login_hook: bool,
    /// HTTP is off unless the settings name its address or turn the dashboard on.
    pub is_http_opt_in: bool,
    /// In place of a settings file.
    pub yaml: Option<String>,
    /// Keys of the file or names of flags, each with its value. They override everything else.
    pub values: Vec<(String, String)>,
}

impl Program {
    /// Whether `values` has this setting, by any of its names.
    pub fn names(&self, name: &str) -> bool {
        self.values.iter().any(|(own, _)| row(own) == row(name))
    }

    pub(super) fn override_values(&self, values: &mut Values, problems: &mut Vec<Problem>) {
        for (name, text) in &self.values {
            match row(name) {
                Some(index) => {
                    values.take_scalar(index, text, Origin::Variable(name.clone()), problems)
                }
                None => {
                    let known = table::keys()
                        .filter(|key| !key.contains("[]"))
                        .chain(ROWS.iter().filter_map(|row| row.flag));
                    let near = nearest(name, known).map_or("", |(near, _)| near);
                    problems.push(Problem::new(format!(
                        "unknown setting {name:?}; the nearest known one is {near}"
                    )));
                }
            }
        }
    }
}

/// The keys in lists of blocks can only be written in YAML.
fn row(name: &str) -> Option<usize> {
    table::index_of_key(name)
        .or_else(|| table::index_of_flag(name))
        .filter(|_| !name.contains("[]") && name != "conf")
}
