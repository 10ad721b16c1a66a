// SPDX-License-Identifier: Apache-2.0
//! Payloads, addresses, durations and filters as the API reads and shows them.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corqtt_codec::TopicFilter;
use corqtt_settings::Cidr;
use corqtt_shards::Network;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::http::error::Failure;

/// A payload, or its beginning.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct Payload {
    /// Bytes that are no UTF-8 are replaced.
    payload: String,
    payload_base64: String,
    /// The size of the whole payload.
    payload_bytes: usize,
}

impl Payload {
    pub(super) fn whole(bytes: &[u8]) -> Self {
        Self::beginning(bytes, bytes.len())
    }

    pub(super) fn cut(bytes: &[u8], bytes_max: usize) -> Self {
        Self::beginning(&bytes[..bytes.len().min(bytes_max)], bytes.len())
    }

    pub(super) fn beginning(bytes: &[u8], payload_bytes: usize) -> Self {
        Self {
            payload: String::from_utf8_lossy(bytes).into_owned(),
            payload_base64: BASE64_STANDARD.encode(bytes),
            payload_bytes,
        }
    }
}

pub(super) fn network(text: &str) -> Result<Network, Failure> {
    // an IPv4-mapped address with a prefix below 96 is a range of neither family
    let range = Cidr::read(text.trim())
        .filter(|range| range.network == range.network.to_canonical())
        .ok_or_else(|| {
            Failure::bad_request(
                "address must be an IP address without a port, or a range such as 10.1.0.0/16",
            )
        })?;
    Ok(Network {
        address: range.network,
        prefix_bits: range.prefix_bits,
    })
}

/// Reads the parameter `name`: a number of seconds, or a duration with units.
pub(super) fn duration_ms(name: &str, text: &str) -> Result<u64, Failure> {
    let seconds = text.parse().map(Duration::from_secs);
    let duration = seconds.or_else(|_| humantime::parse_duration(text));
    let wrong = |_| {
        Failure::bad_request(format!(
            "{name} must be a number of seconds, or a duration such as 90m or 7d"
        ))
    };
    Ok(duration
        .map_err(wrong)?
        .as_millis()
        .try_into()
        .unwrap_or(u64::MAX))
}

/// Checks a filter to watch or trace.
pub(super) fn check_filter(filter: &str) -> Result<(), Failure> {
    let parsed = TopicFilter::parse(filter)
        .map_err(|error| Failure::bad_request(format!("the filter is not valid: {error}")))?;
    if parsed.is_shared() {
        return Err(Failure::bad_request(
            "a shared filter would take messages from its group; leave out $share/GROUP/",
        ));
    }
    Ok(())
}
