//! The hosts that an agent may reach.
//!
//! An allowlist entry is a host as written in a URL, with the port unless it is the scheme's
//! default. `*.example.org` matches every subdomain, and an entry with a scheme allows only that
//! scheme. A named host is trusted whatever it resolves to. The entry `public` allows every other
//! host, but only at a public address.

use std::sync::Arc;

use hyper::http::uri::Authority;
use quorate_types::deployment::is_public_rule;
use quorate_types::http_egress::{EgressError, EgressErrorKind as Kind};

use crate::dial::ip_literal;
use crate::public::is_public;

/// The addresses at which a request may reach its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    Public,
    Anywhere,
}

/// The HTTP rules of one agent.
#[derive(Clone, Debug, Default)]
pub struct Allowlist {
    own: Arc<[String]>,
    /// The node's rules for deployed agents, if they apply too.
    node: Option<Arc<[String]>>,
}

impl Allowlist {
    /// Creates an allowlist that only these rules limit.
    pub fn new(rules: &[String]) -> Self {
        Self { own: rules.into(), node: None }
    }

    /// Limits the allowlist to what the node's rules allow. A host that the agent names, and that
    /// the node allows only through `public`, must then have a public address.
    #[must_use]
    pub fn within(self, node: Option<Arc<[String]>>) -> Self {
        Self { node, ..self }
    }

    pub(crate) fn check(&self, scheme: &str, authority: &str) -> Result<Reach, EgressError> {
        let own = reach(&self.own, scheme, authority);
        let node = self.node.as_ref().map_or(own, |rules| reach(rules, scheme, authority));

        own.min(node).ok_or_else(|| {
            Kind::Denied.because(format!(
                "host `{authority}` is not allowed (this agent may reach {}); add it to `http` \
                 under [[agent]] in the config file, or deploy the agent with `--http`",
                if self.own.is_empty() { "no host".to_owned() } else { self.own.join(", ") }
            ))
        })
    }

    /// The refusal of a host that needs a public address, and has none.
    pub(crate) fn not_public(&self, scheme: &str, authority: &str) -> EgressError {
        let advice = if names(&self.own, scheme, authority) {
            "the node allows it only through `public`, so add it to `http` under [plugins] in the \
             node's config file"
                .to_owned()
        } else {
            format!("`--http public` does not reach it, so name it with `--http {authority}`")
        };
        Kind::Denied.because(format!(
            "host `{authority}` is not allowed, because it has no public address outside the \
             cluster; {advice}"
        ))
    }
}

fn reach(rules: &[String], scheme: &str, authority: &str) -> Option<Reach> {
    if names(rules, scheme, authority) {
        return Some(Reach::Anywhere);
    }

    let has_user_name = authority.contains('@');
    (!has_user_name && rules.iter().any(|rule| is_public_rule(rule))).then_some(Reach::Public)
}

/// Whether a rule names a URL's scheme, host and port.
fn names(rules: &[String], scheme: &str, authority: &str) -> bool {
    let named = rules.iter().filter(|rule| !is_public_rule(rule));
    named.filter_map(|rule| rule_for(rule, scheme)).any(|rule| rule_matches(rule, authority))
}

/// Returns the host and port of an allowlist rule, unless the rule names another scheme.
fn rule_for<'a>(rule: &'a str, scheme: &str) -> Option<&'a str> {
    let rule = rule.trim().trim_end_matches('/');
    let (named, host) = rule.split_once("://").unwrap_or((scheme, rule));
    named.eq_ignore_ascii_case(scheme).then_some(host)
}

/// Whether `allowlist` allows every request that `rule` allows. `public` covers each host that may
/// turn out to have a public address.
pub fn covers(allowlist: &[String], rule: &str) -> bool {
    if is_public_rule(rule) {
        return allowlist.iter().any(|rule| is_public_rule(rule));
    }

    ["http", "https"].into_iter().all(|scheme| {
        rule_for(rule, scheme).is_none_or(|authority| match reach(allowlist, scheme, authority) {
            Some(Reach::Anywhere) => true,
            Some(Reach::Public) => !is_never_public(authority),
            None => false,
        })
    })
}

fn is_never_public(authority: &str) -> bool {
    authority.parse::<Authority>().is_ok_and(|authority| {
        let host = authority.host();
        host.eq_ignore_ascii_case("localhost") || ip_literal(host).is_some_and(|ip| !is_public(ip))
    })
}

/// Explains why an allowlist rule can never match, if that is so.
pub fn rule_warning(rule: &str) -> Option<String> {
    let host = rule_for(rule, "http").or_else(|| rule_for(rule, "https")).unwrap_or_default();
    let host = host.strip_prefix("*.").unwrap_or(host);
    (host.is_empty() || host.contains(['*', '/', ',', ' '])).then(|| {
        format!(
            "the `http` entry {rule:?} allows nothing; give each host an entry such as \
             \"example.org\", \"*.example.org\" or \"example.org:8443\""
        )
    })
}

/// Whether an allowlist rule matches a URL's host and port. URLs with a user name never match.
fn rule_matches(rule: &str, authority: &str) -> bool {
    let rule = rule.to_ascii_lowercase();
    let authority = authority.to_ascii_lowercase();
    match rule.strip_prefix('*') {
        Some(under) if under.starts_with('.') => {
            let host = authority.strip_suffix(under);
            host.is_some_and(|host| !host.is_empty() && !host.contains(['@', ':', '/']))
        }
        Some(_everything) => false,
        None => rule == authority,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowlist_covers_only_narrower_rules() {
        let allowlist = ["*.example.org", "https://a.test", "b.test:8443"].map(str::to_owned);
        for rule in
            ["x.example.org", "*.example.org", "*.x.example.org", "https://A.test/", "b.test:8443"]
        {
            assert!(covers(&allowlist, rule), "{rule}");
        }
        for rule in
            ["example.org", "*.org", "x.example.org:81", "a.test", "http://a.test", "b.test"]
        {
            assert!(!covers(&allowlist, rule), "{rule}");
        }
        assert!(!covers(&[], "a.test"));
    }

    fn rules(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn public_covers_itself_and_hosts_that_may_be_public() {
        for rule in ["public", "a.test", "*.a.test:81", "11.0.0.1"] {
            assert!(covers(&rules("public"), rule), "{rule}");
        }
        for rule in ["localhost:81", "10.0.0.1", "https://[::1]:81"] {
            assert!(!covers(&rules("public"), rule), "{rule}");
        }
        assert!(!covers(&rules("public/ http://public https://public"), "public"));
    }

    #[test]
    fn host_is_trusted_only_if_the_agent_and_the_node_name_it() {
        for (own, node, host, expected) in [
            ("a.test", "a.test public", "a.test", Some(Reach::Anywhere)),
            ("a.test public", "a.test public", "a.test", Some(Reach::Anywhere)),
            ("a.test", "public", "a.test", Some(Reach::Public)),
            ("public", "a.test public", "a.test", Some(Reach::Public)),
            ("public", "public", "public", Some(Reach::Public)),
            ("public", "public", "ann@a.test", None),
            ("public", "b.test", "a.test", None),
            ("b.test", "public", "a.test", None),
            ("public/", "public/ public", "public", Some(Reach::Anywhere)),
            ("public/", "public/ public", "a.test", None),
        ] {
            let allowlist = Allowlist::new(&rules(own)).within(Some(rules(node).into()));
            assert_eq!(allowlist.check("https", host).ok(), expected, "{own}; {node}; {host}");
        }
    }

    #[test]
    fn rule_with_a_scheme_allows_only_that_scheme() {
        assert_eq!(rule_for(" HTTPS://example.org/", "https"), Some("example.org"));
        assert_eq!(rule_for("https://example.org", "http"), None);
        for rule in ["example.org:81", "*.example.org", "https://example.org/"] {
            assert_eq!(rule_warning(rule), None);
        }
        for rule in ["*", "", "example.org/v1", "a.org,b.org", "ftp://example.org"] {
            assert!(rule_warning(rule).is_some(), "{rule}");
        }
    }

    #[test]
    fn wildcard_matches_only_subdomains() {
        for (rule, host, named) in [
            ("*.example.org", "a.example.org", true),
            ("*.example.org", "a.b.Example.org", true),
            ("*.example.org", "example.org", false),
            ("*.example.org", "evil.org/a.example.org", false),
            ("*.example.org", "x@a.example.org", false),
            ("*.example.org", "a.example.org:81", false),
            ("*", "example.org", false),
            ("example.org:81", "example.org:81", true),
        ] {
            assert_eq!(rule_matches(rule, host), named, "{rule} {host}");
        }
    }
}
