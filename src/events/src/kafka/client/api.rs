// SPDX-License-Identifier: Apache-2.0
//! The requests that the bridge makes, and the versions of each that it speaks.

use std::ops::RangeInclusive;

use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, MetadataRequest, MetadataResponse,
    ProduceRequest, ProduceResponse, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};

pub(super) trait Api: Encodable + HeaderVersion {
    const KEY: ApiKey;
    const VERSIONS: RangeInclusive<i16>;
    type Response: Decodable + HeaderVersion;
}

impl Api for ApiVersionsRequest {
    const KEY: ApiKey = ApiKey::ApiVersions;
    /// The first version whose answer has a throttle time.
    const VERSIONS: RangeInclusive<i16> = 1..=1;
    type Response = ApiVersionsResponse;
}

impl Api for SaslHandshakeRequest {
    const KEY: ApiKey = ApiKey::SaslHandshake;
    /// Version 0 is followed by tokens outside of Kafka's protocol.
    const VERSIONS: RangeInclusive<i16> = 1..=1;
    type Response = SaslHandshakeResponse;
}

impl Api for SaslAuthenticateRequest {
    const KEY: ApiKey = ApiKey::SaslAuthenticate;
    const VERSIONS: RangeInclusive<i16> = 0..=2;
    type Response = SaslAuthenticateResponse;
}

impl Api for MetadataRequest {
    const KEY: ApiKey = ApiKey::Metadata;
    /// Earlier versions cannot ask for a topic without creating it.
    const VERSIONS: RangeInclusive<i16> = 4..=12;
    type Response = MetadataResponse;
}

impl Api for ProduceRequest {
    const KEY: ApiKey = ApiKey::Produce;
    /// Later versions name a topic by its id.
    const VERSIONS: RangeInclusive<i16> = 3..=12;
    type Response = ProduceResponse;
}
