// SPDX-License-Identifier: Apache-2.0
//! Why records have to wait, and what an operator can do about it.

use std::fmt::Display;

use corqtt_platform::delivery::NoRoom;
use kafka_protocol::ResponseError;

use crate::delivery::Problem;
use crate::kafka::metrics::Cause;

/// "Not now": the same records may be taken later. A failure never costs a record.
#[derive(Clone, Debug)]
pub(in crate::kafka) struct Failure {
    pub(in crate::kafka) cause: Cause,
    pub(in crate::kafka) error: String,
    /// The next step, for the log.
    advice: &'static str,
}

impl From<NoRoom> for Failure {
    fn from(no_room: NoRoom) -> Self {
        Self {
            cause: Cause::Kafka,
            error: no_room.to_string(),
            advice: "or raise the topic's max.message.bytes",
        }
    }
}

impl Failure {
    /// How often in a row it comes up with a healthy Kafka.
    pub(in crate::kafka) const fn usual_count(&self) -> u32 {
        match self.cause {
            // a connection can die unnoticed while it is idle
            Cause::Connection => 1,
            // asking for a topic creates it, and leaders take a moment to start or change
            Cause::MissingTopic | Cause::Kafka => 5,
            Cause::Authentication | Cause::Authorization | Cause::Quota => 0,
        }
    }

    pub(in crate::kafka) fn problem(&self, topic: &str, brokers: &[String]) -> Problem {
        let brokers = brokers.join(",");
        let symptom = match self.cause {
            Cause::Connection => format!("cannot reach Kafka at {brokers}"),
            Cause::Authentication => format!("cannot log in to Kafka at {brokers}"),
            Cause::MissingTopic => {
                format!("cannot write the Kafka topic {topic}, which does not exist")
            }
            _ => format!("cannot write the Kafka topic {topic}"),
        };
        Problem {
            cause: self.cause.label(),
            error: format!("{symptom} ({}); {}", self.error, self.advice),
            symptom: symptom + self.advice,
        }
    }

    pub(super) fn connection(address: &str, error: impl Display) -> Self {
        Self {
            cause: Cause::Connection,
            error: format!("{address}: {error}"),
            advice: "check Kafka, its advertised.listeners, and brokers, tls and sasl in kafka-options",
        }
    }

    pub(super) fn authentication(error: impl Display) -> Self {
        Self {
            cause: Cause::Authentication,
            error: error.to_string(),
            advice: "check mechanism, username and password in kafka-options.sasl",
        }
    }

    pub(in crate::kafka) fn no_leader() -> Self {
        Self::of_code(ResponseError::LeaderNotAvailable, None)
    }

    /// Any error code of Kafka, with the message that came with it.
    pub(super) fn of_code(code: ResponseError, message: Option<&str>) -> Self {
        use ResponseError as Code;
        let error = describe(code, message);
        let (cause, advice) = match code {
            Code::SaslAuthenticationFailed
            | Code::UnsupportedSaslMechanism
            | Code::IllegalSaslState => return Self::authentication(error),
            Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => (
                Cause::Authorization,
                "give the bridge's principal an ACL that allows Write on the topic",
            ),
            Code::UnknownTopicOrPartition | Code::UnknownTopicId => {
                (Cause::MissingTopic, "create it")
            }
            Code::ThrottlingQuotaExceeded => (Cause::Quota, "raise the bridge's quota in Kafka"),
            Code::InvalidTopicException => (
                Cause::Kafka,
                "name another topic: this one is internal, or collides with one that differs only in '.' and '_'",
            ),
            Code::InvalidReplicationFactor => (
                Cause::Kafka,
                "create the topic, or lower Kafka's default.replication.factor",
            ),
            Code::NotEnoughReplicas | Code::NotEnoughReplicasAfterAppend => (
                Cause::Kafka,
                "start the topic's replicas, or lower its min.insync.replicas",
            ),
            Code::PolicyViolation => (Cause::Kafka, "check the service's policies and quotas"),
            Code::UnsupportedCompressionType | Code::UnsupportedForMessageFormat => {
                (Cause::Kafka, "choose another kafka-options.compression")
            }
            Code::InvalidTimestamp => (
                Cause::Kafka,
                "compare this machine's clock with Kafka's, and check the topic's message.timestamp limits",
            ),
            Code::UnsupportedVersion => (Cause::Kafka, "use Kafka 1.0 or later"),
            _ => (Cause::Kafka, "check Kafka's brokers and their logs"),
        };
        Self {
            cause,
            error,
            advice,
        }
    }
}

pub(super) fn describe(code: ResponseError, message: Option<&str>) -> String {
    match message.filter(|message| !message.is_empty()) {
        Some(message) => format!("{code}: {message}"),
        None => code.to_string(),
    }
}
