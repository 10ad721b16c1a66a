// SPDX-License-Identifier: Apache-2.0
//! JSON Web Tokens as passwords. A token names its user, holds its rules, and ends its connection when it expires.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use corqtt_topics::acl::{Matching, Rules};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde_json::Value;

use super::{Logins, Lookup, Source, no_rules, read_matching, rules_of_json};
use crate::auth::refusal::Refusal;
use crate::settings::side_file::{self, Block};

/// RFC 7518, section 3.2, for HS256.
const SECRET_BYTES_MIN: usize = 32;
/// Keeps a far `exp` within the range of the shard's timers.
const LIFETIME_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);

/// Cheap to clone, for the pool.
#[derive(Clone)]
pub(in crate::auth) struct Jwt(Arc<Terms>);

struct Terms {
    keys: Vec<Key>,
    /// All but the algorithms, which are each key's.
    validation: Validation,
    user_claim: String,
    acl_claim: String,
    matching: Matching,
}

struct Key {
    id: Option<String>,
    key: DecodingKey,
    /// A token cannot choose another one, such as HS256 with a public key as its secret.
    algorithms: Vec<Algorithm>,
}

/// A verified token.
pub(in crate::auth) struct Token {
    pub(in crate::auth) rules: Arc<Rules>,
    pub(in crate::auth) expires_in: Duration,
}

impl Jwt {
    pub(in crate::auth) fn read(root: &mut Block<'_>, warnings: &mut Vec<String>) -> Option<Self> {
        let mut validation = Validation::new(Algorithm::HS256);
        validation.leeway = 0;
        validation.validate_nbf = true;
        validation.validate_aud = false;
        if let Some(issuer) = root.take("issuer").text() {
            validation.set_issuer(&[issuer]);
            validation.required_spec_claims.insert("iss".to_owned());
        }
        if let Some(audience) = root.take("audience").text() {
            validation.set_audience(&[audience]);
            validation.validate_aud = true;
            validation.required_spec_claims.insert("aud".to_owned());
        }
        let mut claim =
            |key, default: &str| root.take(key).text().unwrap_or_else(|| default.to_owned());
        Some(Self(Arc::new(Terms {
            user_claim: claim("user-claim", "sub"),
            acl_claim: claim("acl-claim", "acl"),
            matching: read_matching(root),
            keys: read_keys(root, warnings)?,
            validation,
        })))
    }

    /// Verifies that `token` is valid now and was issued for `name`.
    pub(in crate::auth) fn verify(&self, name: &str, token: &[u8]) -> Result<Token, Refusal> {
        let terms = &*self.0;
        let claims = terms
            .claims(token)
            .map_err(|error| Refusal::login(cause(&error)))?;
        if name.is_empty() || claims[&terms.user_claim] != name {
            return Err(Refusal::login("the token is for another user"));
        }
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let left_secs = claims["exp"].as_f64().unwrap_or(0.0) - now.as_secs_f64();
        if left_secs <= 0.0 {
            return Err(Refusal::login(cause(&ErrorKind::ExpiredSignature)));
        }
        Ok(Token {
            rules: rules_of_json(&claims[&terms.acl_claim], terms.matching),
            expires_in: Duration::from_secs_f64(left_secs.min(LIFETIME_MAX.as_secs_f64())),
        })
    }
}

impl Terms {
    fn claims(&self, token: &[u8]) -> Result<Value, ErrorKind> {
        let header = jsonwebtoken::decode_header(token).map_err(|error| error.into_kind())?;
        let is_candidate = |key: &&Key| {
            key.algorithms.contains(&header.alg)
                && (key.id.is_none() || header.kid.is_none() || key.id == header.kid)
        };
        let mut validation = self.validation.clone();
        validation.algorithms = vec![header.alg];
        let mut failure = ErrorKind::InvalidAlgorithm;
        for key in self.keys.iter().filter(is_candidate) {
            match jsonwebtoken::decode(token, &key.key, &validation) {
                Ok(token) => return Ok(token.claims),
                // the error of the key that signed it says the most
                Err(error)
                    if matches!(
                        failure,
                        ErrorKind::InvalidAlgorithm | ErrorKind::InvalidSignature
                    ) =>
                {
                    failure = error.into_kind()
                }
                Err(_) => {}
            }
        }
        Err(failure)
    }
}

/// The library's own texts may quote the token.
fn cause(error: &ErrorKind) -> String {
    let text = match error {
        ErrorKind::MissingRequiredClaim(claim) => {
            return format!("the token has no valid claim {claim}");
        }
        ErrorKind::InvalidAlgorithm => "no key fits the token's algorithm and key id",
        ErrorKind::InvalidSignature => "the token's signature is wrong",
        ErrorKind::ExpiredSignature => "the token has expired",
        ErrorKind::ImmatureSignature => "the token is not valid yet",
        ErrorKind::InvalidIssuer => "the token has another issuer",
        ErrorKind::InvalidAudience => "the token has another audience",
        _ => "the password is not a valid token",
    };
    text.to_owned()
}

impl Source for Jwt {
    fn place(&self) -> String {
        "JSON Web Tokens".to_owned()
    }

    fn is_remote(&self) -> bool {
        false
    }

    fn logins(&self) -> Logins<'_> {
        Logins::Token(self)
    }

    /// A client without a token has only the rules of the list.
    fn rules<'a>(&'a self, _key: &'a str) -> Lookup<'a, Arc<Rules>> {
        Box::pin(async { Ok(no_rules()) })
    }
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

fn read_keys(root: &mut Block<'_>, warnings: &mut Vec<String>) -> Option<Vec<Key>> {
    let [secret, public, set] =
        ["secret-file", "public-key", "jwks-file"].map(|key| root.take(key));
    let (field, path, keys) = match (&secret.path(), &public.path(), &set.path()) {
        (Some(path), None, None) => (secret, path.clone(), read_secret(path, warnings)),
        (None, Some(path), None) => (public, path.clone(), read_public_key(path)),
        (None, None, Some(path)) => (set, path.clone(), read_key_set(path)),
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
    let secret = secret
        .strip_suffix(b"\n")
        .map_or(secret, |line| line.strip_suffix(b"\r").unwrap_or(line));
    let key = DecodingKey::from_secret(secret)
        .ok()
        .context("it is empty")?;
    if secret.len() < SECRET_BYTES_MIN {
        warnings.push(format!("the secret is shorter than {SECRET_BYTES_MIN} bytes, so it may be guessed from any token"));
    }
    Ok(vec![Key::new(key)])
}

fn read_public_key(path: &Path) -> anyhow::Result<Vec<Key>> {
    let pem = side_file::read_text(path)?;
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

/// Keys for encryption and of unknown types are skipped: providers publish them in the same set.
fn read_key_set(path: &Path) -> anyhow::Result<Vec<Key>> {
    let set: Value =
        serde_json::from_str(&side_file::read_text(path)?).context("it is not JSON")?;
    let usable = |value: &Value| {
        let jwk: Jwk = serde_json::from_value(value.clone()).ok()?;
        let mut key = Key::new(DecodingKey::from_jwk(&jwk).ok()?);
        if let Some(named) = value["alg"].as_str() {
            let named: Algorithm = named.parse().ok()?;
            key.algorithms.retain(|algorithm| *algorithm == named);
        }
        key.id = jwk.common.key_id;
        (jwk.common.public_key_use != Some(PublicKeyUse::Encryption)).then_some(key)
    };
    let keys: Vec<Key> = set["keys"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(usable)
        .collect();
    anyhow::ensure!(
        !keys.is_empty(),
        "expected {{\"keys\": [...]}} with at least one signing key"
    );
    Ok(keys)
}
