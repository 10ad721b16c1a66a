// SPDX-License-Identifier: Apache-2.0
//! The command line: its parser, and the commands that run instead of the broker.

pub mod args;
pub mod check;
pub(crate) mod health;
pub(crate) mod recover;
