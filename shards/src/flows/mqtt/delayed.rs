// SPDX-License-Identifier: Apache-2.0
//! A message below `$delayed/`, from its arrival until it is published or cancelled.

mod accept;
mod due;
pub(crate) mod orders;
mod queues;
