// SPDX-License-Identifier: Apache-2.0
//! A sink's connection to its database, and the batch that it is writing.

use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use corqtt_codec::{Message, namespace};
use corqtt_events::dead_letters::{Content, DeadLetter, DeadLetters, NewLetter, OTHER_TENANT};
use corqtt_platform::delivery::NotAccepted;
use corqtt_port::kernel::wall_ms;
use corqtt_settings::sinks::SinkSettings;
use corqtt_settings::sources::EVERY_TENANT;
use corqtt_shards::sinks::Stamped;
use corqtt_sinks::{Entry, Failure, Refusal, Staged, Writer};

use super::batch::{BATCH_MAX, Batch};
use crate::letters::Resend;
use crate::status::{Counts, Skip};

/// How often in a row a batch may be overtaken before the sink reports it. A former owner does it once.
const OVERTAKEN_MAX: u32 = 3;

pub(super) enum Work {
    Connect,
    Probe,
    Write,
    Resend(Resend),
}

pub(super) struct Worker {
    settings: Arc<SinkSettings>,
    letters: Arc<DeadLetters>,
    /// The sink's name among the sources of dead letters.
    source: String,
    writer: Option<Writer>,
    /// Stays until it is committed, also through a new connection.
    pub(super) batch: Batch,
    /// The next so many unwritten messages may have been in the last batch of an earlier run, which was not committed.
    inherited: usize,
    counts: Counts,
}

impl Worker {
    pub(super) fn new(settings: Arc<SinkSettings>, letters: Arc<DeadLetters>) -> Self {
        Self {
            source: format!("sink/{}", settings.name),
            settings,
            letters,
            writer: None,
            batch: Batch::new(),
            inherited: BATCH_MAX,
            counts: Counts::default(),
        }
    }

    pub(super) fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    /// After an error there is no connection.
    pub(super) async fn run(&mut self, work: Work) -> Result<(), Failure> {
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => Writer::connect(&self.settings).await?,
        };
        match work {
            Work::Connect => {}
            Work::Probe => writer.probe().await?,
            Work::Write => {
                let mut attempts = 1..OVERTAKEN_MAX;
                while let Err(failure) = self.write(&mut writer).await {
                    if !matches!(failure, Failure::Overtaken) || attempts.next().is_none() {
                        self.batch.failed(&failure);
                        return Err(failure);
                    }
                }
            }
            Work::Resend(Resend {
                message, reply_to, ..
            }) => {
                let outcome = self.resend(&mut writer, &message).await;
                drop(reply_to.send(match outcome.clone() {
                    Ok(answer) => answer.map_err(NotAccepted::Refused),
                    Err(failure) => Err(NotAccepted::Failed(failure.into())),
                }));
                drop(outcome?);
            }
        }
        self.writer = Some(writer);
        Ok(())
    }

    async fn write(&mut self, writer: &mut Writer) -> Result<(), Failure> {
        let due = self.batch.due().iter().enumerate();
        let foreign =
            due.filter(|(_, entry)| !entry.is_set_aside && !covers(&self.settings, entry));
        let refusal = |(index, _)| Refusal {
            index,
            reason: OTHER_TENANT.to_owned(),
            at_ms: None,
        };
        if !self.set_aside(foreign.map(refusal).collect()).await? {
            return Ok(());
        }
        let began = Instant::now();
        let mut staged = writer.stage(self.batch.due(), self.inherited > 0).await?;
        let is_quick = began.elapsed() < self.settings.timeout / 4;
        self.note_acceptance(&mut staged);
        // before the commit, after which these messages count as written
        if !self.set_aside(std::mem::take(&mut staged.refused)).await? {
            return writer.roll_back().await;
        }
        writer.commit().await?;
        self.count(&staged);
        self.inherited = self
            .inherited
            .saturating_sub(staged.taken - staged.repeats as usize);
        self.batch.committed(&staged, is_quick);
        Ok(())
    }

    /// The dead letters learn of a batch's acceptance only now, so the refusals that have followed it get a later time.
    fn note_acceptance(&self, staged: &mut Staged) {
        let Some(accepted_ms) = staged.accepted_ms else {
            return;
        };
        self.letters.note_acceptance(&self.source);
        let times = staged
            .refused
            .iter_mut()
            .filter_map(|refusal| refusal.at_ms.as_mut());
        times
            .filter(|at_ms| **at_ms >= accepted_ms)
            .for_each(|at_ms| *at_ms = wall_ms());
    }

    /// The inner error is why the letter is refused again.
    async fn resend(
        &mut self,
        writer: &mut Writer,
        message: &Message,
    ) -> Result<Result<(), String>, Failure> {
        let properties = Stamped::for_resending(&message.properties);
        let entry = Entry::new(&properties, &message.payload, &mut BytesMut::new());
        if !covers(&self.settings, &entry) {
            return Ok(Err(OTHER_TENANT.to_owned()));
        }
        let mut staged = writer.stage(&[entry], false).await?;
        let no_row =
            (staged.unselected > 0).then(|| "the sink's only or each gives it no row".to_owned());
        if let Some(why) = staged
            .refused
            .pop()
            .map(|refusal| refusal.reason)
            .or(no_row)
        {
            return writer.roll_back().await.map(|()| Err(why));
        }
        writer.commit().await?;
        self.count(&staged);
        Ok(Ok(()))
    }

    const fn count(&mut self, committed: &Staged) {
        self.counts.forwarded += committed.written;
        self.counts.skipped[Skip::Duplicate as usize] += committed.repeats;
        self.counts.skipped[Skip::NoRule as usize] += committed.unselected;
        self.counts.skipped[Skip::Ignored as usize] += committed.ignored;
    }

    /// Returns false if some have no room, and a shorter batch is to be tried. Without room, the oldest message is a failure.
    async fn set_aside(&mut self, refused: Vec<Refusal>) -> Result<bool, Failure> {
        if refused.is_empty() {
            return Ok(true);
        }
        let due = self.batch.due();
        let (due_count, letters) = (
            due.len(),
            refused
                .iter()
                .map(|refusal| letter(&due[refusal.index], refusal)),
        );
        let letters = Vec::from_iter(letters);
        let outcome = self.letters.set_aside(&self.source, letters).await;
        let stored = outcome
            .as_ref()
            .map_or_else(|full| full.stored, |()| refused.len());
        self.counts.skipped[Skip::Refused as usize] += stored as u64;
        for refusal in &refused[..stored] {
            self.batch.mark_set_aside(refusal.index);
        }
        let Err(no_room) = outcome else {
            return Ok(true);
        };
        let Refusal { index, reason, .. } = &refused[stored];
        self.batch.hold_back(*index);
        match due_count {
            1 => Err(Failure::NotNow(format!("{reason}; {no_room}"))),
            _ => Ok(false),
        }
    }
}

/// Whether a message is of the sink's tenant. That may have changed since the message was queued.
fn covers(settings: &SinkSettings, entry: &Entry) -> bool {
    let tenant = settings.tenant.as_deref();
    tenant == Some(EVERY_TENANT) || entry.stamp().map_or(true, |stamp| stamp.tenant == tenant)
}

fn letter(entry: &Entry, refusal: &Refusal) -> NewLetter {
    let topic = entry.stamp().map(|stamp| match stamp.tenant {
        Some(tenant) => format!("{}{tenant}/{}", namespace::ALL_TENANTS, stamp.topic),
        None => stamp.topic.to_owned(),
    });
    let letter = DeadLetter {
        at_ms: refusal.at_ms.unwrap_or_else(wall_ms),
        reason: refusal.reason.clone(),
        content: Content::Message {
            is_outbound: true,
            topic: topic.unwrap_or_default(),
            qos: 1,
            retain: false,
            properties: entry.properties().into(),
            expires_at_ms: None,
        },
        payload: entry.payload().into(),
    };
    NewLetter {
        letter,
        tenant: entry
            .stamp()
            .ok()
            .and_then(|stamp| stamp.namespace().or(stamp.tenant))
            .map(str::to_owned),
        is_retried: refusal.at_ms.is_some(),
    }
}
