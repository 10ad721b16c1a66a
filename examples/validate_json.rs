// SPDX-License-Identifier: Apache-2.0
//! corqtt with a hook that lets only JSON objects into `readings/`, and stores them without white space.
//!
//! ```sh
//! cargo run --example validate_json -- --storage-way=memory
//! mosquitto_pub -V 5 -q 1 -t readings/a -m oops
//! ```

use std::process::ExitCode;

use corqtt::{Decision, Hooks, Publish, Refusal};
use serde_json::{Map, Value};

#[derive(Clone)]
struct OnlyJson;

impl Hooks for OnlyJson {
    fn on_publish(&mut self, message: &Publish<'_>) -> Decision {
        // an empty retained message deletes the earlier one
        let is_deletion = message.retain && message.payload.is_empty();
        if !message.topic.starts_with("readings/") || is_deletion {
            return Decision::Allow;
        }
        match serde_json::from_slice::<Map<String, Value>>(message.payload) {
            Ok(object) => Decision::replace(message.topic, Value::from(object).to_string()),
            Err(error) => Decision::Refuse(Refusal::invalid_payload(error.to_string())),
        }
    }
}

fn main() -> ExitCode {
    corqtt::main_with(OnlyJson)
}
