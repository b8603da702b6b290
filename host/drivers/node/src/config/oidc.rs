//! The `[oidc]` table.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_oidc::{Issuer, Mapping, Rule, Verifier};
use quorate_types::jwt::JwtVerifier;
use quorate_types::kv::key::check_namespace;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::toml_file;

/// `[oidc]`
#[derive(Clone, Debug, Deserialize)]
pub struct OidcSection {
    #[serde(deserialize_with = "text")]
    issuer: String,
    #[serde(deserialize_with = "text")]
    audience: String,
    #[serde(default = "claim_default", deserialize_with = "text")]
    claim: String,
    #[serde(default = "name_claim_default", deserialize_with = "text")]
    name_claim: String,
    #[serde(deserialize_with = "rules")]
    pub(super) rules: Vec<Rule>,
    pub(super) ca_file: Option<PathBuf>,
}

impl OidcSection {
    /// Creates the verifier, which fetches the issuer's keys on the current tokio runtime.
    pub fn start_verifier(&self) -> Arc<dyn JwtVerifier> {
        let Self { audience, claim, name_claim, rules, .. } = self.clone();
        Arc::new(Verifier::start(self.issuer(), audience, Mapping { name_claim, claim, rules }))
    }

    pub(super) fn issuer(&self) -> Issuer {
        Issuer { url: self.issuer.clone(), ca_file: self.ca_file.clone() }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        self.issuer().check_url().map_err(|cause| format!("oidc.issuer: {cause}"))?;
        if self.rules.is_empty() || self.rules.iter().any(|rule| rule.value.is_empty()) {
            return Err("oidc.rules needs at least one rule, and each needs a value".to_owned());
        }

        for namespace in self.rules.iter().flat_map(|rule| &rule.namespaces) {
            check_namespace(namespace).map_err(|cause| format!("oidc.rules: {cause}"))?;
        }
        Ok(())
    }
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

fn rules<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Rule>, D::Error> {
    input.deserialize_any(Rules)
}

struct Rules;

impl<'de> Visitor<'de> for Rules {
    type Value = Vec<Rule>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list of tables with a `value` and a `role`")
    }

    /// An environment variable gives the list as TOML text.
    fn visit_str<E: Error>(self, text: &str) -> Result<Vec<Rule>, E> {
        #[derive(Deserialize)]
        struct Document {
            rules: Vec<Rule>,
        }

        let document = format!("rules = {}", text.trim());
        let parsed = toml_file::parse::<Document>(Path::new("line"), &document);
        parsed.map(|document| document.rules).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Vec<Rule>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(items))
    }
}
