//! Checks the registered claims of RFC 7519, and derives the holder's name and rights.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::Time;
use quorate_types::access::Role;
use quorate_types::jwt::JwtError;
use quorate_types::text::{clipped, printable};
use quorate_types::time::micros;
use serde::Deserialize;
use serde_json::Value;

use crate::invalid;

/// A new token works although the issuer's clock is this far ahead.
const CLOCK_SKEW: Duration = Duration::from_secs(60);

/// The longest subject that OpenID Connect allows. A longer name is cut.
const NAME_BYTES_MAX: usize = 255;

/// The rights of the tokens whose claim has a certain value.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Rule {
    /// The value that the claim or, if it is a list, one of its items must match.
    pub value: String,
    #[serde(default, rename = "match")]
    pub(crate) matching: Matching,
    /// The role of these tokens.
    pub role: Role,
    /// The namespaces that they are limited to. Empty for all.
    #[serde(default)]
    pub namespaces: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Matching {
    #[default]
    Exact,
    /// The claim is a list of words with spaces between them, like OAuth's `scope`.
    Word,
    /// Each `*` in the value stands for any text.
    Glob,
}

impl Rule {
    /// Whether the value has a `*` that matches only itself, which is rarely meant.
    pub fn has_literal_star(&self) -> bool {
        self.matching != Matching::Glob && self.value.contains('*')
    }

    fn matches(&self, text: &str) -> bool {
        match self.matching {
            Matching::Exact => text == self.value,
            Matching::Word => text.split(' ').any(|word| word == self.value),
            Matching::Glob => matches_glob(&self.value, text),
        }
    }
}

fn matches_glob(pattern: &str, text: &str) -> bool {
    let mut literals = pattern.split('*');
    let Some(mut rest) = literals.next().and_then(|first| text.strip_prefix(first)) else {
        return false;
    };
    let Some(last) = literals.next_back() else { return rest.is_empty() };

    // The earliest match leaves the most for the later literals, so no backtracking is needed.
    for literal in literals {
        let Some((_skipped, after)) = rest.split_once(literal) else { return false };
        rest = after;
    }
    rest.ends_with(last)
}

/// The meaning of a token's claims. A claim is given by its name, or by a JSON pointer.
#[derive(Clone, Debug)]
pub struct Mapping {
    /// The start of each holder's name, which tells the issuers apart.
    pub name_prefix: String,
    /// The claim that names the holder.
    pub name_claim: String,
    /// The claim that the rules match.
    pub claim: String,
    /// The rules, in any order.
    pub rules: Vec<Rule>,
}

impl Mapping {
    /// The holder's name in the audit log. The prefix keeps a user from passing for `admin`.
    pub(crate) fn name(&self, claims: &Value) -> Result<String, JwtError> {
        let name = find(claims, &self.name_claim)?.as_str().filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| invalid(format!("it has no claim `{}`", self.name_claim)))?;
        Ok(format!("{}:{}", self.name_prefix, clipped(printable(name), NAME_BYTES_MAX)))
    }

    /// The highest role of any matching rule, in the namespaces of the rules that give this role.
    pub(crate) fn rights(
        &self,
        name: &str,
        claims: &Value,
    ) -> Result<(Role, BTreeSet<String>), JwtError> {
        let claim = find(claims, &self.claim)?;
        let matching = self.rules.iter().filter(|rule| texts(claim).any(|text| rule.matches(text)));
        let role = matching.clone().map(|rule| rule.role).max().ok_or_else(|| {
            let claim = &self.claim;
            JwtError::NoRole(format!(
                "no entry of `oidc.rules` matches the claim `{claim}` of `{name}`"
            ))
        })?;

        let mut namespaces = BTreeSet::new();
        for rule in matching.filter(|rule| rule.role == role) {
            if rule.namespaces.is_empty() {
                return Ok((role, BTreeSet::new()));
            }
            namespaces.extend(rule.namespaces.iter().cloned());
        }
        Ok((role, namespaces))
    }
}

fn find<'a>(claims: &'a Value, name: &str) -> Result<&'a Value, JwtError> {
    // Many issuers let users enter any address. Some send the flag as text.
    let is_unverified = claims["email_verified"] == false || claims["email_verified"] == "false";
    if matches!(name, "email" | "/email") && is_unverified {
        return Err(invalid("the issuer has not verified its email address"));
    }

    Ok(claims.pointer(name).unwrap_or(&claims[name]))
}

/// A claim's text, or the texts in its list.
fn texts(claim: &Value) -> impl Iterator<Item = &str> {
    let items = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    items.iter().filter_map(Value::as_str)
}

/// The issuer and the audience that a token must name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parties {
    /// The value of `iss`.
    pub issuer: String,
    /// The value that the audience's claim must equal or contain.
    pub audience: String,
    /// The claim that has the audience, which is `aud` for most issuers.
    pub audience_claim: String,
}

impl Parties {
    pub(crate) fn are_named_in(&self, claims: &Value) -> bool {
        let audience = find(claims, &self.audience_claim);
        claims["iss"] == self.issuer
            && audience.is_ok_and(|claim| texts(claim).any(|text| text == self.audience))
    }
}

/// Returns the token's expiry. The library's check would use this machine's clock, and not `now`.
pub(crate) fn check_lifetime(claims: &Value, now: Time) -> Result<Time, JwtError> {
    let time = |name: &str| {
        let since_epoch = claims[name].as_f64().and_then(|it| Duration::try_from_secs_f64(it).ok());
        since_epoch
            .map(micros)
            .map(Time)
            .ok_or_else(|| invalid(format!("it has no valid `{name}`")))
    };

    let expires = time("exp")?;
    if expires <= now {
        return Err(invalid("it has expired"));
    }
    if !claims["nbf"].is_null() && time("nbf")? > now + CLOCK_SKEW {
        return Err(invalid("it is not valid yet"));
    }
    Ok(expires)
}
