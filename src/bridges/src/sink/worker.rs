// SPDX-License-Identifier: Apache-2.0
//! A sink's connection to its database, and the batch that it is writing.

use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use corqtt_codec::{Message, namespace};
use corqtt_events::dead_letters::{Content, DeadLetter, DeadLetters, NotResent, OTHER_TENANT};
use corqtt_port::kernel::wall_ms;
use corqtt_settings::sinks::SinkSettings;
use corqtt_settings::sources::EVERY_TENANT;
use corqtt_shards::sinks::Stamped;
use corqtt_sinks::{Entry, Failure, Staged, Writer};

use super::batch::Batch;
use super::scout::Scout;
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
    writer: Option<Writer>,
    /// Stays until it is committed, also through a new connection.
    pub(super) batch: Batch,
    scout: Scout,
    counts: Counts,
}

impl Worker {
    pub(super) fn new(
        settings: Arc<SinkSettings>,
        letters: Arc<DeadLetters>,
        scout: Scout,
    ) -> Self {
        Self {
            settings,
            letters,
            writer: None,
            batch: Batch::new(),
            scout,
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
                    Ok(answer) => answer.map_err(NotResent::Refused),
                    Err(failure) => Err(NotResent::Unavailable(failure.into())),
                }));
                drop(outcome?);
            }
        }
        self.writer = Some(writer);
        Ok(())
    }

    async fn write(&mut self, writer: &mut Writer) -> Result<(), Failure> {
        let foreign = self
            .batch
            .due()
            .iter()
            .enumerate()
            .filter(|(_, entry)| !entry.is_set_aside && !covers(&self.settings, entry));
        self.set_aside(
            foreign
                .map(|(index, _)| (index, OTHER_TENANT.to_owned()))
                .collect(),
        )
        .await;
        self.judge_by_later_messages(writer).await?;
        let began = Instant::now();
        let mut staged = writer.stage(self.batch.due(), self.batch.attempt()).await?;
        let is_quick = began.elapsed() < self.settings.timeout / 4;
        // before the commit, after which these messages count as written
        self.set_aside(std::mem::take(&mut staged.refused)).await;
        writer.commit().await?;
        self.count(&staged);
        if staged.written > 0 || staged.waiting.is_empty() {
            self.scout.reset();
        }
        self.batch.committed(staged, is_quick);
        Ok(())
    }

    /// Tries the refused entries that fill the batch together with later messages of the queue, and sets the bad ones aside.
    /// The attempt is rolled back, since those messages come again in their turn.
    async fn judge_by_later_messages(&mut self, writer: &mut Writer) -> Result<(), Failure> {
        let Some(blocking) = self.batch.blocking() else {
            return Ok(());
        };
        let later = self.scout.sample().await.iter();
        let later = later.filter(|entry| covers(&self.settings, entry));
        let entries = Vec::from_iter(blocking.iter().chain(later).cloned());
        let mut staged = writer.stage(&entries, self.batch.attempt()).await?;
        writer.roll_back().await?;
        staged.refused.retain(|(index, _)| *index < blocking.len());
        self.scout.set_proven(!staged.refused.is_empty());
        if !staged.refused.is_empty() {
            self.batch.note_acceptance();
        }
        self.set_aside(staged.refused).await;
        Ok(())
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
        let mut staged = writer.stage(&[entry], 0).await?;
        let obstacle = (!staged.waiting.is_empty()).then(|| staged.obstacle.clone());
        let obstacle = obstacle.or_else(|| {
            (staged.unselected > 0).then(|| "the sink's only or each gives it no row".to_owned())
        });
        if let Some(why) = staged.refused.pop().map(|(_, why)| why).or(obstacle) {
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

    /// Takes indexes into the batch, each with a reason.
    async fn set_aside(&mut self, refused: Vec<(usize, String)>) {
        if !refused.is_empty() {
            self.counts.skipped[Skip::Refused as usize] += refused.len() as u64;
            let letters = refused
                .into_iter()
                .map(|(index, reason)| letter(self.batch.set_aside(index), reason));
            let source = format!("sink/{}", self.settings.name);
            self.letters.clone().put(source, letters.collect()).await;
        }
    }
}

/// Whether a message is of the sink's tenant. That may have changed since the message was queued.
fn covers(settings: &SinkSettings, entry: &Entry) -> bool {
    let tenant = settings.tenant.as_deref();
    tenant == Some(EVERY_TENANT) || entry.stamp().map_or(true, |stamp| stamp.tenant == tenant)
}

fn letter(entry: &Entry, reason: String) -> (DeadLetter, Option<String>) {
    let topic = entry.stamp().map(|stamp| match stamp.tenant {
        Some(tenant) => format!("{}{tenant}/{}", namespace::ALL_TENANTS, stamp.topic),
        None => stamp.topic.to_owned(),
    });
    let letter = DeadLetter {
        at_ms: wall_ms(),
        reason,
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
    (
        letter,
        entry
            .stamp()
            .ok()
            .and_then(|stamp| stamp.namespace().or(stamp.tenant))
            .map(str::to_owned),
    )
}
