// SPDX-License-Identifier: Apache-2.0
//! The kinds of keys that `init` can make.

use clap::ValueEnum;
use corqtt_tls::issue::Key;
use rsa::Generate;
use rsa::pkcs8::EncodePrivateKey;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum KeyType {
    Ecdsa,
    Rsa,
}

impl KeyType {
    pub(super) fn generate(self) -> anyhow::Result<Key> {
        match self {
            Self::Ecdsa => Key::new_ecdsa(),
            // ring signs with RSA keys, but makes none
            Self::Rsa => {
                Key::from_pkcs8(rsa::PrivateKey::try_generate()?.to_pkcs8_der()?.as_bytes())
            }
        }
    }
}
