// SPDX-License-Identifier: Apache-2.0
//! The parsed command line. It lives apart from the parser, so that the settings can read it without an import cycle.

/// What `--help` prints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HelpForm {
    #[default]
    Flags,
    /// A settings file with every key.
    Yaml,
    /// Every key in tables.
    Markdown,
}

/// A parsed command line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Args {
    pub help: bool,
    pub help_form: HelpForm,
    pub version: bool,
    /// Read the settings, report and exit.
    pub check: bool,
    /// Help was requested for `corqtt store` or one of its subcommands.
    pub help_on_store: bool,
    /// The `corqtt store` subcommand to run instead of the broker.
    pub store: Option<StoreCommand>,
    /// The `corqtt cluster` subcommand to run instead of the broker.
    pub cluster: Option<ClusterCommand>,
    /// Flag names without the leading dashes, and their raw values, in a fixed order. A repeated flag has its last value.
    pub(crate) flags: Vec<(&'static str, String)>,
}

/// A subcommand of `corqtt store`. The flags after it select the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreCommand {
    /// Reads every row and reports what is wrong.
    Check,
    /// Writes every row as a line of text.
    Dump,
    /// Loads the output of [`StoreCommand::Dump`] from this file into an empty store. `-` is standard input.
    Load(String),
    /// Frees the disk space of deleted rows.
    Compact,
}

/// A subcommand of `corqtt cluster`. The flags after it select the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterCommand {
    /// Makes the node a new cluster of one.
    Recover {
        /// `--confirm` was given. Without it, the command only reports what would be lost.
        is_confirmed: bool,
    },
    /// Tells the peers that the node's process has ended.
    AnnounceCrash,
}
