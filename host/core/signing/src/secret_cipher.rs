//! Encryption of agents' secrets, with XChaCha20-Poly1305 and a synthetic nonce.
//!
//! | Part | Value |
//! |---|---|
//! | cipher key | HMAC-SHA256(seed, `cipher key 1`) |
//! | nonce key | HMAC-SHA256(seed, `nonce key 1`) |
//! | key id | the first 8 bytes of HMAC-SHA256(seed, `key id 1`), big-endian |
//! | associated data | `LENGTH:NAMESPACE` and `LENGTH:NAME`, with decimal lengths in bytes |
//! | nonce | the first 24 bytes of HMAC-SHA256(nonce key, associated data and value) |
//!
//! Encryption is deterministic, so it needs no entropy, and a retried write is the same log command.
//! A reader of the log learns a value's length, and whether the same secret had that value before.
//! A new format needs new labels, which also give it new key ids.

use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead as _, Payload};
use hmac::{Hmac, Mac as _};
use quorate_types::queue::ScopedName;
use quorate_types::secret::{EncryptedSecret, SecretValue};
use sha2::Sha256;
use zeroize::Zeroizing;

/// Encrypts and decrypts secrets under one key, which is zeroed on drop.
#[derive(Clone)]
pub struct SecretCipher {
    key_id: u64,
    cipher: XChaCha20Poly1305,
    nonce_key: Zeroizing<[u8; 32]>,
}

/// An error from decrypting a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// The value has another key id.
    #[error("it was set under another cluster secret")]
    OtherKey,
    /// The value was modified, or belongs to another namespace or name.
    #[error("its ciphertext fails authentication")]
    Forged,
}

impl std::fmt::Debug for SecretCipher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SecretCipher of key {:016x}", self.key_id)
    }
}

impl SecretCipher {
    /// Derives the keys from a uniformly random seed.
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        let key = Zeroizing::new(mac::<32>(seed, &["cipher key 1"]));
        Self {
            key_id: u64::from_be_bytes(mac(seed, &["key id 1"])),
            cipher: <XChaCha20Poly1305 as chacha20poly1305::KeyInit>::new((&*key).into()),
            nonce_key: Zeroizing::new(mac(seed, &["nonce key 1"])),
        }
    }

    /// The id that values encrypted under this key carry.
    pub const fn key_id(&self) -> u64 {
        self.key_id
    }

    /// Encrypts a value, and binds it to the secret's namespace and name.
    pub fn encrypt(&self, id: &ScopedName, value: &SecretValue) -> EncryptedSecret {
        let associated = associated_data(id);
        let nonce = mac::<24>(&self.nonce_key, &[&associated, value.expose()]);
        let payload = Payload { msg: value.expose().as_bytes(), aad: associated.as_bytes() };
        let Ok(ciphertext) = self.cipher.encrypt((&nonce).into(), payload) else {
            unreachable!("a secret is shorter than the cipher's limit of 256 GiB")
        };
        EncryptedSecret { key_id: self.key_id, nonce, ciphertext: ciphertext.into() }
    }

    /// Decrypts the value of the secret `id`.
    pub fn decrypt(
        &self,
        id: &ScopedName,
        value: &EncryptedSecret,
    ) -> Result<SecretValue, DecryptError> {
        if value.key_id != self.key_id {
            return Err(DecryptError::OtherKey);
        }
        let associated = associated_data(id);
        let payload = Payload { msg: &value.ciphertext, aad: associated.as_bytes() };
        let plaintext = self.cipher.decrypt((&value.nonce).into(), payload).ok();
        plaintext.and_then(|bytes| SecretValue::new(&bytes).ok()).ok_or(DecryptError::Forged)
    }
}

/// The ciphers of every cluster secret that a server has. The first is that of its current secret.
#[derive(Clone, Debug, Default)]
pub struct SecretKeys(Vec<SecretCipher>);

impl FromIterator<SecretCipher> for SecretKeys {
    fn from_iter<I: IntoIterator<Item = SecretCipher>>(ciphers: I) -> Self {
        Self(ciphers.into_iter().collect())
    }
}

impl SecretKeys {
    /// The cipher of the current secret, unless the node has no secret.
    pub fn current(&self) -> Option<&SecretCipher> {
        self.0.first()
    }

    /// Looks up a cipher by its key id.
    pub fn get(&self, key_id: u64) -> Option<&SecretCipher> {
        self.0.iter().find(|cipher| cipher.key_id == key_id)
    }

    /// Decrypts the value of the secret `id` with the key that it names.
    pub fn decrypt(
        &self,
        id: &ScopedName,
        value: &EncryptedSecret,
    ) -> Result<SecretValue, DecryptError> {
        self.get(value.key_id).ok_or(DecryptError::OtherKey)?.decrypt(id, value)
    }
}

fn associated_data(ScopedName { namespace, name }: &ScopedName) -> String {
    format!("{}:{namespace}{}:{name}", namespace.len(), name.len())
}

/// The first `N` bytes of the HMAC-SHA256 of the concatenated parts.
fn mac<const N: usize>(key: &[u8; 32], parts: &[&str]) -> [u8; N] {
    let Ok(mut mac) = <Hmac<Sha256> as hmac::KeyInit>::new_from_slice(key) else {
        unreachable!("HMAC accepts a key of any length")
    };
    parts.iter().for_each(|part| mac.update(part.as_bytes()));
    let tag = mac.finalize().into_bytes();
    std::array::from_fn(|at| tag[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> SecretValue {
        SecretValue::new(text.as_bytes()).expect("valid")
    }

    #[test]
    fn value_decrypts_only_unmodified_and_under_its_key_and_name() {
        let (cipher, id) = (SecretCipher::from_seed(&[1; 32]), ScopedName::new("team", "KEY"));
        let stored = cipher.encrypt(&id, &value("hunter2"));
        assert_eq!(cipher.decrypt(&id, &stored), Ok(value("hunter2")));
        let other = SecretCipher::from_seed(&[2; 32]);
        assert_eq!(other.decrypt(&id, &stored), Err(DecryptError::OtherKey));
        for (namespace, name) in [("other", "KEY"), ("team", "OTHER"), ("teamK", "EY")] {
            let moved = cipher.decrypt(&ScopedName::new(namespace, name), &stored);
            assert_eq!(moved, Err(DecryptError::Forged));
        }
        let cut = EncryptedSecret { ciphertext: stored.ciphertext.slice(1..), ..stored };
        assert_eq!(cipher.decrypt(&id, &cut), Err(DecryptError::Forged));
    }

    #[test]
    fn nonce_repeats_only_for_the_same_key_name_and_value() {
        let nonce = |seed, name: &str, text| {
            let cipher = SecretCipher::from_seed(&[seed; 32]);
            cipher.encrypt(&ScopedName::new("team", name), &value(text)).nonce
        };
        let first = nonce(1, "A", "bc");
        assert_eq!(first, nonce(1, "A", "bc"));
        for other in
            [nonce(2, "A", "bc"), nonce(1, "B", "bc"), nonce(1, "A", "b"), nonce(1, "Ab", "c")]
        {
            assert_ne!(first, other);
        }
    }
}
