// SPDX-License-Identifier: Apache-2.0
//! The commands that run instead of the broker.

mod api_client;
pub mod backup;
pub mod check;
pub mod crash;
pub mod ctl;
pub mod health;
mod hints;
pub mod import;
pub mod init;
mod logins;
pub mod outcome;
mod progress;
pub mod recover;
pub mod restore;
pub mod start_check;
mod unread;
