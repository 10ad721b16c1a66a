// SPDX-License-Identifier: Apache-2.0
//! One client's drops and refusals, by reason.

use std::sync::Arc;

use compact_str::CompactString;
use corqtt_codec::ReasonCode;
use corqtt_session::{Cause, DropReason};

use crate::delayed::Delay;

/// A longer client id, user name, topic or rule is cut in the records for operators.
const NAME_BYTES_MAX: usize = 256;
/// The only topics below `$SYS` that an access rule can open to a client.
const BRIDGE_STATES: &str = "$SYS/broker/connection/";

/// What a client did not get, or was not allowed to do, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemKind {
    Dropped(DropReason),
    PublishRefused(ReasonCode),
    SubscriptionRefused(ReasonCode),
}

impl ProblemKind {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Dropped(_) => "dropped",
            Self::PublishRefused(_) => "publish-refused",
            Self::SubscriptionRefused(_) => "subscription-refused",
        }
    }

    /// As in the metrics.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Dropped(reason) => reason.label(),
            Self::PublishRefused(code) | Self::SubscriptionRefused(code) => code.name(),
        }
    }

    /// Reads the [`Self::name`] and the [`Self::reason`] in a node's answer. `None` for those of a later release.
    #[must_use]
    pub fn parse(name: &str, reason: &str) -> Option<Self> {
        let drops = DropReason::ALL.iter().copied().map(Self::Dropped);
        let codes = (0..=u8::MAX).map(ReasonCode);
        let refusals =
            codes.flat_map(|code| [Self::PublishRefused(code), Self::SubscriptionRefused(code)]);
        let mut all = drops.chain(refusals);
        all.find(|kind| kind.name() == name && kind.reason() == reason)
    }

    pub(crate) const fn is_denial(self) -> bool {
        matches!(
            self,
            Self::Dropped(DropReason::NotAuthorized)
                | Self::PublishRefused(ReasonCode::NOT_AUTHORIZED)
                | Self::SubscriptionRefused(ReasonCode::NOT_AUTHORIZED)
        )
    }

    /// `topic` is as the client writes it.
    #[must_use]
    pub fn cause(self, topic: &str) -> Cause {
        let is_reserved = || corqtt_topics::is_system(topic) && !topic.starts_with(BRIDGE_STATES);
        match self {
            Self::Dropped(reason) => reason.cause(),
            Self::PublishRefused(code) if Delay::is_in(topic) => match code {
                ReasonCode::QUOTA_EXCEEDED => Cause::DelayedFull,
                _ => Cause::DelayInvalid,
            },
            Self::PublishRefused(code) => match code {
                ReasonCode::NOT_AUTHORIZED if is_reserved() => Cause::PublishReserved,
                ReasonCode::NOT_AUTHORIZED => Cause::PublishDenied,
                ReasonCode::QUOTA_EXCEEDED => Cause::PublishOverQuota,
                _ => Cause::PublishInvalid,
            },
            Self::SubscriptionRefused(code) => match code {
                ReasonCode::NOT_AUTHORIZED => Cause::SubscriptionDenied,
                ReasonCode::QUOTA_EXCEEDED => Cause::SubscriptionOverQuota,
                _ => Cause::SubscriptionInvalid,
            },
        }
    }
}

/// All cases of one kind, and the last of them.
#[derive(Clone, Debug)]
pub struct Problem {
    pub kind: ProblemKind,
    pub count: u64,
    /// The topic or filter; empty if it is not known.
    pub topic: CompactString,
    /// Empty unless an access rule decided.
    pub rule: CompactString,
    /// Unix time.
    pub at_ms: u64,
    /// The last full output that has refused such a message, and when. If that is not `at_ms`, the last refusal had another cause.
    pub output: Option<(Arc<str>, u64)>,
}

/// Bounded by the number of reasons.
#[derive(Debug, Default)]
pub(crate) struct Problems(Vec<Problem>);

impl Problems {
    pub(crate) fn entry(&mut self, kind: ProblemKind) -> &mut Problem {
        let known = self.0.iter().position(|known| known.kind == kind);
        let at = known.unwrap_or_else(|| {
            self.0.reserve_exact(1);
            let (topic, rule) = Default::default();
            self.0.push(Problem {
                kind,
                count: 0,
                topic,
                rule,
                at_ms: 0,
                output: None,
            });
            self.0.len() - 1
        });
        &mut self.0[at]
    }

    pub(crate) fn all(&self) -> &[Problem] {
        &self.0
    }
}

/// A name, cut to the length that is recorded for operators.
pub(crate) fn shortened(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peers_problem_is_read_back_unless_a_later_release_named_it() {
        for kind in [
            ProblemKind::Dropped(DropReason::NotAuthorized),
            ProblemKind::PublishRefused(ReasonCode::NOT_AUTHORIZED),
            ProblemKind::SubscriptionRefused(ReasonCode::QUOTA_EXCEEDED),
        ] {
            assert_eq!(ProblemKind::parse(kind.name(), kind.reason()), Some(kind));
        }
        assert_eq!(ProblemKind::parse("dropped", "of-a-later-release"), None);
    }
}
