// SPDX-License-Identifier: Apache-2.0
//! The command line: its parser, and the commands that run instead of the broker.

mod api_client;
pub mod args;
pub(crate) mod backup;
pub mod check;
pub(crate) mod health;
pub(crate) mod import;
pub(crate) mod outcome;
mod progress;
pub(crate) mod recover;
pub(crate) mod restore;
