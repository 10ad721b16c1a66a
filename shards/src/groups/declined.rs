// SPDX-License-Identifier: Apache-2.0
//! The buckets of an ordered group whose first job every connected member has declined. No later job of such a bucket goes first.

use std::collections::BTreeMap;

/// A bucket is remembered for this long, so that its further declined jobs do not each wait anew.
const MEMORY_MS: u64 = 60_000;

/// What becomes of a job that every connected member has declined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The members or their rules may have changed, so the job goes round again.
    Retry,
    Wait,
    SetAside,
}

/// Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub(crate) struct DeclinedKeys {
    buckets: BTreeMap<u16, Declined>,
}

#[derive(Debug)]
struct Declined {
    since_ms: u64,
    judged_ms: u64,
    is_retry_due: bool,
}

impl DeclinedKeys {
    pub(crate) fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    /// A job is set aside once its bucket has waited for `patience_ms`, and never without that.
    pub(crate) fn judge(&mut self, bucket: u16, patience_ms: Option<u64>, now_ms: u64) -> Verdict {
        let declined = self.buckets.entry(bucket).or_insert(Declined {
            since_ms: now_ms,
            judged_ms: now_ms,
            is_retry_due: true,
        });
        declined.judged_ms = now_ms;
        let is_over = patience_ms.is_some_and(|ms| declined.since_ms + ms <= now_ms);
        if declined.is_retry_due {
            Verdict::Retry
        } else if is_over {
            Verdict::SetAside
        } else {
            Verdict::Wait
        }
    }

    pub(crate) fn handle_retried(&mut self, bucket: u16) {
        if let Some(declined) = self.buckets.get_mut(&bucket) {
            declined.is_retry_due = false;
        }
    }

    pub(crate) fn retry_all(&mut self) {
        for declined in self.buckets.values_mut() {
            declined.is_retry_due = true;
        }
    }

    pub(crate) fn forget_old(&mut self, now_ms: u64) {
        self.buckets
            .retain(|_, declined| declined.judged_ms + MEMORY_MS > now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_set_aside_only_after_its_wait() {
        let (mut keys, patience_ms) = (DeclinedKeys::default(), Some(30));
        assert_eq!(keys.judge(7, patience_ms, 100), Verdict::Retry);
        keys.handle_retried(7);
        assert_eq!(keys.judge(7, patience_ms, 129), Verdict::Wait);
        assert_eq!(keys.judge(7, None, 130), Verdict::Wait);
        assert_eq!(keys.judge(7, patience_ms, 130), Verdict::SetAside);
        keys.retry_all();
        assert_eq!(keys.judge(7, patience_ms, 503), Verdict::Retry);
        keys.forget_old(503 + MEMORY_MS);
        assert!(keys.is_empty());
    }
}
