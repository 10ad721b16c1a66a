// SPDX-License-Identifier: Apache-2.0
//! Reads the keys that verify tokens: a secret, a public key in PEM, or a JSON Web Key Set.

use std::path::Path;

use anyhow::Context;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use corqtt_settings::side_file::{self, Block, Comments};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

/// RFC 7518, section 3.2, for HS256.
const SECRET_BYTES_MIN: usize = 32;

pub(super) struct Key {
    pub(super) id: Option<String>,
    pub(super) key: DecodingKey,
    /// A token cannot choose another one, such as HS256 with a public key as its secret.
    pub(super) algorithms: Vec<Algorithm>,
}

impl Key {
    fn new(key: DecodingKey) -> Self {
        Self {
            id: None,
            algorithms: key.family().algorithms().to_vec(),
            key,
        }
    }
}

pub(super) fn read(root: &mut Block<'_>, warnings: &mut Vec<String>) -> Option<Vec<Key>> {
    let [secret, public, set] =
        ["secret-file", "public-key", "jwks-file"].map(|key| root.take(key));
    let (field, path, keys) = match (&secret.path(), &public.path(), &set.path()) {
        (Some(path), None, None) => (secret, path.clone(), read_secret(path, warnings)),
        (None, Some(path), None) => (public, path.clone(), read_public_key(path)),
        (None, None, Some(path)) => (set, path.clone(), read_key_set(path, warnings)),
        _ => {
            root.refuse("name exactly one of secret-file, public-key and jwks-file");
            return None;
        }
    };
    // a key that was pasted in place of its path must not reach the log
    let name = if path.exists() {
        path.display().to_string()
    } else {
        "the file".to_owned()
    };
    keys.inspect_err(|error| field.refuse(format_args!("cannot use {name}: {error:#}")))
        .ok()
}

fn read_secret(path: &Path, warnings: &mut Vec<String>) -> anyhow::Result<Vec<Key>> {
    let bytes = side_file::read_bytes(path)?;
    let secret = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    // PowerShell and Notepad save UTF-16, and the issuer may use the text or the bytes
    let is_utf16 = matches!(secret, [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..]);
    let text = side_file::decode(secret, Comments::None).ok();
    let text = text.filter(|text| is_utf16 && text.is_ascii());
    let readings = text.iter().map(String::as_bytes).chain([secret]);
    let secrets: Vec<&[u8]> = readings.map(without_newline).collect();
    if secrets[0].len() < SECRET_BYTES_MIN {
        warnings.push(format!("the secret is shorter than {SECRET_BYTES_MIN} bytes, so it may be guessed from any token"));
    }
    if secrets[0].is_ascii() && secrets[0].last().is_some_and(u8::is_ascii_whitespace) {
        warnings.push("the secret ends with blanks or empty lines, which count as part of it; remove them from secret-file unless the issuer has them too".to_owned());
    }
    let key = |secret| DecodingKey::from_secret(secret).ok().map(Key::new);
    let keys: Option<_> = secrets.into_iter().map(key).collect();
    keys.context("it is empty")
}

fn without_newline(text: &[u8]) -> &[u8] {
    let line = text.strip_suffix(b"\n");
    line.map_or(text, |line| line.strip_suffix(b"\r").unwrap_or(line))
}

fn read_public_key(path: &Path) -> anyhow::Result<Vec<Key>> {
    let pem = side_file::read_commented(path, Comments::Pem)?;
    anyhow::ensure!(
        !pem.contains("PRIVATE KEY"),
        "it holds a private key; `openssl pkey -pubout` writes the public one"
    );
    let parsers = [
        DecodingKey::from_rsa_pem,
        DecodingKey::from_ec_pem,
        DecodingKey::from_ed_pem,
    ];
    let key = parsers.iter().find_map(|parse| parse(pem.as_bytes()).ok());
    Ok(vec![Key::new(key.context(
        "expected an RSA, EC or Ed25519 public key in PEM",
    )?)])
}

/// Issuers publish keys for encryption, and of kinds that the broker lacks, in the same set (RFC 7517, section 5).
fn read_key_set(path: &Path, warnings: &mut Vec<String>) -> anyhow::Result<Vec<Key>> {
    let set: Value =
        serde_json::from_str(&side_file::read_text(path)?).context("it is not JSON")?;
    let mut keys = Vec::new();
    let listed = set["keys"].as_array().into_iter().flatten();
    for (number, jwk) in (1..).zip(listed).filter(|(_, jwk)| is_for_signatures(jwk)) {
        match signing_key(jwk) {
            Some(key) => keys.push(key),
            None => warnings.push(format!(
                "key {number} of jwks-file (kid {}) is damaged or not supported, so its tokens are refused; supported are RSA, P-256, P-384, Ed25519 and oct",
                jwk["kid"]
            )),
        }
    }
    anyhow::ensure!(
        !keys.is_empty(),
        "expected {{\"keys\": [...]}} with at least one signing key: RSA, P-256, P-384, Ed25519 or oct"
    );
    Ok(keys)
}

fn is_for_signatures(jwk: &Value) -> bool {
    let algorithm = jwk["alg"].as_str().unwrap_or_default();
    let is_of_encryption = ["RSA-OAEP", "RSA1_5", "ECDH", "A", "PBES2", "dir"]
        .iter()
        .any(|prefix| algorithm.starts_with(prefix));
    let verifies = |all: &Vec<Value>| all.iter().any(|one| one == "verify" || one == "sign");
    let operations = jwk["key_ops"].as_array().filter(|all| !all.is_empty());
    jwk["use"] != "enc" && !is_of_encryption && operations.is_none_or(verifies)
}

/// Reads only the members that it needs, so that an odd `x5c` or an issuer's own member loses no key.
fn signing_key(jwk: &Value) -> Option<Key> {
    // some issuers pad their numbers, or use the standard alphabet
    let number = |name: &str| {
        let text = jwk[name].as_str()?.trim_end_matches('=');
        Some(text.replace('+', "-").replace('/', "_"))
    };
    let key = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
        ("RSA", _) => DecodingKey::from_rsa_components(&number("n")?, &number("e")?),
        ("EC", Some("P-256" | "P-384")) => {
            DecodingKey::from_ec_components(&number("x")?, &number("y")?)
        }
        ("OKP", Some("Ed25519")) => DecodingKey::from_ed_components(&number("x")?),
        ("oct", _) => DecodingKey::from_secret(&BASE64_URL_SAFE_NO_PAD.decode(number("k")?).ok()?),
        _ => return None,
    };
    let mut key = Key::new(key.ok()?);
    if let Some(named) = jwk["alg"].as_str() {
        let named: Algorithm = named.parse().ok()?;
        key.algorithms.retain(|algorithm| *algorithm == named);
    }
    key.id = jwk["kid"].as_str().map(str::to_owned);
    (!key.algorithms.is_empty()).then_some(key)
}
