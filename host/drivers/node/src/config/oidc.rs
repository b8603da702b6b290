//! The `[oidc]` table.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_oidc::{Issuer, Mapping, Parties, Rule, Verifier};
use quorate_types::jwt::JwtVerifier;
use quorate_types::kv::key::check_namespace;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{DeserializeOwned, Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::toml_file;

/// Leaves the audit log space for the holder's name.
const NAME_BYTES_MAX: usize = 32;

/// `[oidc]`, and each `[[oidc.additional]]`
#[derive(Clone, Debug, Deserialize)]
pub struct OidcSection {
    /// The issuer's URL, exactly as in its tokens' `iss`. It must use HTTPS, except on loopback or
    /// with `jwks_file`.
    #[serde(deserialize_with = "text")]
    issuer: String,
    /// The value that the audience's claim must have or contain.
    #[serde(deserialize_with = "text")]
    audience: String,
    /// The claim that has the audience.
    #[serde(default = "audience_claim_default", deserialize_with = "text")]
    audience_claim: String,
    /// The claim that the rules match. Give a nested claim as a JSON pointer, such as
    /// `/realm_access/roles`.
    #[serde(default = "claim_default", deserialize_with = "text")]
    claim: String,
    /// The claim that names the holder.
    #[serde(default = "name_claim_default", deserialize_with = "text")]
    name_claim: String,
    /// Each rule has a `value` of the claim, a `role`, and `namespaces`, by default all. `match` is
    /// `exact` (the default), `word` or `glob`. `QUORATE_OIDC_RULES` takes the list in TOML.
    #[serde(deserialize_with = "tables")]
    pub(super) rules: Vec<Rule>,
    /// Up to 32 letters, digits, `-` or `_`. Holders are then named `oidc-NAME:HOLDER`. Different
    /// issuers need different names.
    name: Option<String>,
    /// The PEM certificates to trust for the issuer. Default: the system's roots.
    ca_file: Option<PathBuf>,
    /// A bearer token, which the node sends to the issuer and to the `jwks_uri` that the issuer
    /// names.
    token_file: Option<PathBuf>,
    /// The issuer's JWK set. The node then never contacts the issuer.
    jwks_file: Option<PathBuf>,
    /// Further issuers or audiences, each with the keys above. `QUORATE_OIDC_ADDITIONAL` takes the
    /// list in TOML.
    #[serde(default, deserialize_with = "tables")]
    additional: Vec<Self>,
}

impl OidcSection {
    /// Creates the verifier, which fetches the issuers' keys on the current tokio runtime.
    pub fn start_verifier(&self) -> Arc<dyn JwtVerifier> {
        let mut verifier = Verifier::default();
        for table in self.all() {
            let Self { name, claim, name_claim, rules, .. } = table.clone();
            for rule in rules.iter().filter(|rule| rule.has_literal_star()) {
                tracing::warn!(
                    value = rule.value,
                    "a `*` in oidc.rules is a wildcard only with `match = \"glob\"`"
                );
            }

            let name_prefix = name.map_or_else(|| "oidc".to_owned(), |name| format!("oidc-{name}"));
            let mapping = Mapping { name_prefix, name_claim, claim, rules };
            verifier.trust(table.issuer(), table.parties(), mapping);
        }
        Arc::new(verifier)
    }

    fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.additional)
    }

    fn issuer(&self) -> Issuer {
        let Self { issuer, ca_file, token_file, jwks_file, .. } = self.clone();
        Issuer { url: issuer, ca_file, token_file, jwks_file }
    }

    fn parties(&self) -> Parties {
        let Self { issuer, audience, audience_claim, .. } = self.clone();
        Parties { issuer, audience, audience_claim }
    }

    pub(super) fn paths(&mut self) -> Vec<(&'static str, Option<&mut PathBuf>)> {
        let mut paths = vec![
            ("oidc.ca_file", self.ca_file.as_mut()),
            ("oidc.token_file", self.token_file.as_mut()),
            ("oidc.jwks_file", self.jwks_file.as_mut()),
        ];
        paths.extend(self.additional.iter_mut().flat_map(Self::paths));
        paths
    }

    pub(super) fn file_problems(&self) -> Vec<String> {
        self.all().filter_map(|table| table.issuer().check_files().err()).collect()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        self.check_table()?;

        for (number, table) in (1..).zip(&self.additional) {
            let bad = |cause: &str| format!("entry {number} of oidc.additional: {cause}");
            table.check_table().map_err(|cause| bad(&cause))?;
            if !table.additional.is_empty() {
                return Err(bad("only [oidc] itself can have `additional`"));
            }

            for earlier in self.all().take(number) {
                if earlier.parties() == table.parties() {
                    return Err(bad("an earlier table has the same issuer and audience"));
                }
                // Otherwise one issuer's user could pass for another's in the audit log.
                if earlier.issuer != table.issuer && earlier.name == table.name {
                    return Err(bad("each issuer needs its own `name`, such as `name = \"ci\"`"));
                }
            }
        }
        Ok(())
    }

    fn check_table(&self) -> Result<(), String> {
        self.issuer().check_url().map_err(|cause| format!("oidc.issuer: {cause}"))?;
        if self.jwks_file.is_some() && self.token_file.is_some() {
            return Err("oidc.token_file has no effect with oidc.jwks_file; remove one".to_owned());
        }
        if self.name.as_deref().is_some_and(|name| !is_plain(name)) {
            return Err(format!(
                "oidc.name needs 1 to {NAME_BYTES_MAX} letters, digits, `-` or `_`"
            ));
        }
        if self.rules.is_empty() || self.rules.iter().any(|rule| rule.value.is_empty()) {
            return Err("oidc.rules needs at least one rule, and each needs a value".to_owned());
        }

        for namespace in self.rules.iter().flat_map(|rule| &rule.namespaces) {
            check_namespace(namespace).map_err(|cause| format!("oidc.rules: {cause}"))?;
        }
        Ok(())
    }
}

fn is_plain(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
}

fn audience_claim_default() -> String {
    "aud".to_owned()
}

fn claim_default() -> String {
    "groups".to_owned()
}

fn name_claim_default() -> String {
    "sub".to_owned()
}

fn text<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    match String::deserialize(input)?.trim() {
        "" => Err(D::Error::custom("the value is empty")),
        text => Ok(text.to_owned()),
    }
}

fn tables<'de, D: Deserializer<'de>, T: DeserializeOwned>(input: D) -> Result<Vec<T>, D::Error> {
    input.deserialize_any(Tables(PhantomData))
}

struct Tables<T>(PhantomData<T>);

impl<'de, T: DeserializeOwned> Visitor<'de> for Tables<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list of tables")
    }

    /// An environment variable gives the list as TOML text.
    fn visit_str<E: Error>(self, text: &str) -> Result<Vec<T>, E> {
        #[derive(Deserialize)]
        struct Document<T> {
            list: Vec<T>,
        }

        let document = format!("list = {}", text.trim());
        let parsed = toml_file::parse::<Document<T>>(Path::new("line"), &document);
        parsed.map(|document| document.list).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Vec<T>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(items))
    }
}
