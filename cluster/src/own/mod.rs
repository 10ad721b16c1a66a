// SPDX-License-Identifier: Apache-2.0
//! This node's own record of the rows that it announces: its clients, routes and wills.
//!
//! Each record produces the deltas to announce, and does no I/O.

mod clients;
mod routes;
mod wills;

pub use clients::{ConnectDecision, ConnectRequest, OwnClients};
pub use routes::OwnRoutes;
pub use wills::OwnWills;
