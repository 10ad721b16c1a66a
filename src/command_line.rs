// SPDX-License-Identifier: Apache-2.0
//! A command line that was understood. `args.rs` parses it; the settings and the commands read it.

/// A command line that was understood.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Args {
    pub help: bool,
    pub version: bool,
    /// Read the settings, report and exit.
    pub check: bool,
    /// `help` is asked for the commands of `corqtt store`.
    pub help_on_store: bool,
    /// Do something with a store that no broker uses, and exit.
    pub store: Option<StoreCommand>,
    /// Do something with the raft directory of a node that is stopped, and exit.
    pub cluster: Option<ClusterCommand>,
    /// Flags without dashes, in a fixed order, with the text that was given. Of a repeated flag the last.
    pub(crate) flags: Vec<(&'static str, String)>,
}

/// What `corqtt store` is to do; the flags behind it say which store that is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreCommand {
    /// Reads every row and reports what is wrong.
    Check,
    /// Writes every row as a line of text.
    Dump,
    /// Reads what [`StoreCommand::Dump`] wrote to this file into an empty store; `-`: from standard input.
    Load(String),
    /// Gives back what deleted rows took.
    Compact,
}

/// What `corqtt cluster` is to do; the flags behind it say which node that is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterCommand {
    /// Makes the node a new cluster of one.
    Recover {
        /// Otherwise it only says what would be given up.
        is_confirmed: bool,
    },
}
