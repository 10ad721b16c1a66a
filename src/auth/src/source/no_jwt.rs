// SPDX-License-Identifier: Apache-2.0
//! Stands for the source of tokens in a build that leaves it out. No value of it exists.

use super::Token;
use crate::refusal::Refusal;

#[derive(Clone)]
pub(crate) enum Jwt {}

impl Jwt {
    pub(crate) const fn has_tenants(&self) -> bool {
        match *self {}
    }

    pub(crate) const fn is_token(_password: &[u8]) -> bool {
        false
    }

    pub(crate) const fn verify(&self, _name: &str, _token: &[u8]) -> Result<Token, Refusal> {
        match *self {}
    }
}
