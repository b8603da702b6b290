//! The environment variables of hosted agents: plain settings, and secrets.
//!
//! No error repeats a value or a malformed name, which is often `NAME=VALUE`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::deployment::DeploymentName;
use crate::error::{RequestError, check_size};
use crate::query::Consistency;
use crate::queue::ScopedName;
use crate::rotation::RotationStep;
use crate::time::Time;

/// Maximum value of a secret, bytes. A private key with its certificate chain fits.
pub const SECRET_BYTES_MAX: usize = 16 << 10;
/// Maximum settings and secrets of one agent. Its secrets then fit in one frame.
const VARIABLES_MAX: usize = 64;
/// Maximum names and values of one agent's settings together, bytes. Every node holds them.
const SETTINGS_BYTES_MAX: usize = 16 << 10;
const NAME_BYTES_MAX: usize = 128;

/// Checks that a setting or a secret has a name that every language can read as a variable.
pub fn check_variable_name(name: &str) -> Result<(), RequestError> {
    if (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && !name.starts_with(|first: char| first.is_ascii_digit())
    {
        return Ok(());
    }
    Err(RequestError::Invalid(format!(
        "the name of a setting or a secret must have 1 to {NAME_BYTES_MAX} letters, digits and \
         underscores, and must not start with a digit; an example is API_KEY"
    )))
}

/// Validates an agent's settings and the names of its secrets.
pub fn check_variables(
    settings: &BTreeMap<String, String>,
    secrets: &BTreeSet<String>,
) -> Result<(), RequestError> {
    let invalid = |reason| Err(RequestError::Invalid(reason));
    let count = settings.len() + secrets.len();
    if count > VARIABLES_MAX {
        return invalid(format!(
            "too many settings and secrets: {count}; the limit is {VARIABLES_MAX}"
        ));
    }
    settings.keys().chain(secrets).try_for_each(|name| check_variable_name(name))?;
    for (name, value) in settings {
        if secrets.contains(name) {
            return invalid(format!("`{name}` is both a setting and a secret; remove one of them"));
        }
        if value.contains('\0') {
            return invalid(format!("the setting `{name}` contains a NUL character"));
        }
    }
    let bytes = settings.iter().map(|(name, value)| name.len() + value.len()).sum();
    check_size("the list of settings", bytes, SETTINGS_BYTES_MAX)
}

/// The plaintext of a secret, which `Debug` does not show.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretValue(String);

impl SecretValue {
    /// Accepts a value that an environment variable can hold. An empty value is refused, because it
    /// usually comes from an unset shell variable or a failed command in a pipe.
    pub fn new(bytes: &[u8]) -> Result<Self, RequestError> {
        check_size("the secret's value", bytes.len(), SECRET_BYTES_MAX)?;
        let reason = match str::from_utf8(bytes) {
            Ok("") => "the secret's value is empty",
            Ok(text) if !text.contains('\0') => return Ok(Self(text.to_owned())),
            Ok(_) | Err(_) => {
                "the secret's value must be UTF-8 without NUL characters; encode binary data as \
                 base64"
            }
        };
        Err(RequestError::Invalid(reason.to_owned()))
    }

    /// The plaintext.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for SecretValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretValue(..)")
    }
}

/// The secrets of one deployment, by name.
pub type SecretValues = BTreeMap<String, SecretValue>;

/// A secret's value as the log stores it. `quorate-signing` specifies the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EncryptedSecret {
    /// Identifies the key and the format, so that values under several keys can coexist.
    pub key_id: u64,
    /// The nonce, which is a MAC of the secret's name and value.
    #[serde(with = "serde_bytes")]
    pub nonce: [u8; 24],
    /// The encrypted value and its tag. Empty on a worker node.
    pub ciphertext: Bytes,
}

impl EncryptedSecret {
    /// The part that a worker node receives.
    #[must_use]
    pub const fn without_ciphertext(&self) -> Self {
        Self { key_id: self.key_id, nonce: self.nonce, ciphertext: Bytes::new() }
    }
}

/// A request about secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretRequest {
    /// Encrypts a value for `Set`. This is a separate step because the log records the digest of a
    /// request with an idempotency key, against which guesses of a plaintext could be tested.
    Encrypt(ScopedName, SecretValue),
    /// Creates or replaces a secret.
    Set(ScopedName, EncryptedSecret),
    /// Removes a secret that no deployment names.
    Remove(ScopedName),
    /// Lists the secrets of a namespace, without their values.
    List(String, Consistency),
    /// Reads the secrets that a deployment names. Only a node with one of its replicas gets them.
    Fetch(DeploymentName),
    /// Starts or advances a rotation of the cluster secret.
    Rotate(RotationStep),
    /// Encrypts some of the secrets that are under an earlier key again. Fails with `NotFound` if
    /// the leader can decrypt none of them.
    Reencrypt,
}

/// A secret, without its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretView {
    /// The secret's namespace.
    pub namespace: String,
    /// The secret's name, which is also the name of its environment variable.
    pub name: String,
    /// The time at which the value was last set.
    pub updated: Time,
    /// The deployments that name the secret.
    pub deployments: Vec<String>,
    /// False if the value was set under another cluster secret than the answering server has.
    pub decryptable: bool,
}

/// The response to `GET /v1/secrets`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Secrets {
    /// The namespace's secrets, ordered by name.
    pub secrets: Vec<SecretView>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_value_is_bounded_text_that_is_never_shown() {
        let value = SecretValue::new(b"hunter2\n").expect("valid");
        assert_eq!(value.expose(), "hunter2\n");
        let request = SecretRequest::Encrypt(ScopedName::new("default", "KEY"), value);
        assert!(!format!("{request:?}").contains("hunter2"));
        assert!(SecretValue::new(&[b'a'; SECRET_BYTES_MAX]).is_ok());
        for bad in [&b""[..], b"hunter2\0", b"hunter2\xff", &[b'a'; SECRET_BYTES_MAX + 1]] {
            assert!(!SecretValue::new(bad).expect_err("invalid").to_string().contains("hunter2"));
        }
    }

    #[test]
    fn variables_are_validated() {
        let check = |name: &str, value: &str, secrets: usize| {
            let secrets = (0..secrets).map(|number| format!("S{number}")).collect();
            check_variables(&[(name.to_owned(), value.to_owned())].into(), &secrets)
        };
        assert_eq!(check("_a1", "", VARIABLES_MAX - 1), Ok(()));
        for (result, expected) in [
            (check("A", "", VARIABLES_MAX), "too many"),
            (check("", "", 0), "the name of"),
            (check("1A", "", 0), "the name of"),
            (check("A=hunter2", "", 0), "the name of"),
            (check("S0", "", 1), "both"),
            (check("A", "hunter2\0", 0), "NUL"),
            (check("A", &"a".repeat(SETTINGS_BYTES_MAX), 0), "the limit is 16384"),
        ] {
            let message = result.expect_err(expected).to_string();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
    }
}
