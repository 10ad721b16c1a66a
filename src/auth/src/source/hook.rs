// SPDX-License-Identifier: Apache-2.0
//! A program's `authenticate` hook as a source. Like a token, its answer holds the client's rules.

use corqtt_topics::acl::Matching;

use super::{Failure, Logins, Source};
use crate::login_hook::{Authentication, Login, LoginHook};

/// `None` while the settings are only checked.
pub(crate) struct Hook(pub(crate) Option<Box<dyn LoginHook>>);

impl Hook {
    pub(crate) async fn ask(&self, login: Login) -> Result<Authentication, Failure> {
        let Some(hook) = &self.0 else {
            return Ok(Authentication::Unknown);
        };
        match hook.authenticate(login).await {
            Authentication::Unavailable(why) => Err(Failure::new(why)),
            answer => Ok(answer),
        }
    }
}

impl Source for Hook {
    fn matching(&self) -> Option<Matching> {
        Some(Matching::Longest)
    }

    fn place(&self) -> String {
        "the hook authenticate".to_owned()
    }

    fn logins(&self) -> Logins<'_> {
        Logins::Hook(self)
    }
}
