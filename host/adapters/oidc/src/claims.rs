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
    /// The value that the claim must equal or, if it is a list, contain.
    pub value: String,
    /// The role of these tokens.
    pub role: Role,
    /// The namespaces that they are limited to. Empty for all.
    #[serde(default)]
    pub namespaces: BTreeSet<String>,
}

/// The meaning of a token's claims. A claim is given by its name, or by a JSON pointer.
#[derive(Clone, Debug)]
pub struct Mapping {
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
        Ok(format!("oidc:{}", clipped(printable(name), NAME_BYTES_MAX)))
    }

    /// The highest role of any matching rule, in the namespaces of the rules that give this role.
    pub(crate) fn rights(
        &self,
        name: &str,
        claims: &Value,
    ) -> Result<(Role, BTreeSet<String>), JwtError> {
        let claim = find(claims, &self.claim)?;
        let matching = self.rules.iter().filter(|rule| has_value(claim, &rule.value));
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

fn has_value(claim: &Value, value: &str) -> bool {
    claim == value || claim.as_array().is_some_and(|items| items.iter().any(|item| item == value))
}

pub(crate) fn check_parties(claims: &Value, issuer: &str, audience: &str) -> Result<(), JwtError> {
    if claims["iss"] != issuer {
        return Err(invalid("its issuer is not this node's `oidc.issuer`"));
    }
    if !has_value(&claims["aud"], audience) {
        return Err(invalid("its audience is not this node's `oidc.audience`"));
    }
    Ok(())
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
