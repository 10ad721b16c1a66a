// SPDX-License-Identifier: Apache-2.0
//! The row or point that a message would give. Nothing is written.

use std::time::Duration;

use corqtt_codec::{TopicFilter, TopicName, namespace};
use corqtt_port::kernel::wall_ns;
use corqtt_settings::sinks::{SinkSettings, Target};
use corqtt_shards::sinks::{Id, Stamped};
use jiff::tz::TimeZone;
use serde::Serialize;
use utoipa::ToSchema;

use crate::influx::line::push_point;
use crate::postgres::Postgres;
use crate::postgres::layout::Layout;
use crate::reading::Reading;
use crate::zone;

/// An operator waits for the table's types.
const ANSWER_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default, Serialize, ToSchema)]
#[schema(as = SinkPreview)]
pub struct Preview {
    /// Whether a filter of the sink matches the topic.
    is_selected: bool,
    /// The row, for PostgreSQL. Constraints are not checked.
    columns: Vec<Cell>,
    /// The point, for InfluxDB.
    line: Option<String>,
    /// Why the message would become a dead letter.
    refusal: Option<String>,
    /// Why the table's types are not known, so that every column is taken as text.
    warning: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = SinkCell)]
pub struct Cell {
    name: String,
    value: Option<String>,
}

/// Needs a Tokio runtime. The message has no publisher and no user properties.
pub async fn preview(settings: &SinkSettings, topic: TopicName<'_>, payload: &[u8]) -> Preview {
    let mut stamp = Stamped {
        id: Id {
            origin: 0,
            number: 0,
        },
        at_ns: wall_ns(),
        topic: topic.as_str(),
        publisher: "",
        tenant: settings
            .tenant
            .as_deref()
            .filter(|name| namespace::is_name(name)),
        properties: &[],
    };
    let below = topic.as_str().strip_prefix(namespace::ALL_TENANTS);
    if let Some((tenant, own)) = below.and_then(|below| below.split_once('/')) {
        (stamp.tenant, stamp.topic) = (Some(tenant), own);
    }
    let selects = |filter: &String| {
        let topics = [Ok(topic), TopicName::parse(stamp.topic)];
        topics
            .into_iter()
            .flatten()
            .any(|topic| TopicFilter::trusted(filter).matches(topic))
    };
    let mut preview = Preview {
        is_selected: settings.topics.iter().any(selects),
        ..Preview::default()
    };
    let zone = zone(settings).unwrap_or(TimeZone::UTC);
    let made = match &settings.target {
        Target::Postgres(target) => {
            let settings = SinkSettings {
                timeout: ANSWER_MAX,
                ..settings.clone()
            };
            let layout = async { Postgres::dial(&settings, target).await?.layout().await };
            let layout = layout.await.unwrap_or_else(|failure| {
                preview.warning = Some(failure.into());
                Layout::untyped(target, zone)
            });
            layout
                .fields(Reading::new(stamp, payload))
                .try_for_each(|cell| {
                    let (name, value) = cell?;
                    preview.columns.push(Cell {
                        name: name.to_owned(),
                        value: value.text().map(Into::into),
                    });
                    Ok(())
                })
        }
        Target::Influx(target) => {
            let mut line = String::new();
            let pushed = push_point(target, &zone, (stamp, payload), &mut line);
            pushed.map(|_| preview.line = Some(line.trim_end().to_owned()))
        }
    };
    if let Err(why) = made {
        (preview.columns, preview.refusal) = (Vec::new(), Some(why));
    }
    preview
}
