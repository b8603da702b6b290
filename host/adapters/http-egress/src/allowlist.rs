//! The hosts that an agent may reach.
//!
//! An allowlist entry is a host as written in a URL, with the port unless it is the scheme's
//! default. `*.example.org` matches every subdomain, and an entry with a scheme allows only that
//! scheme. An allowed name is trusted whatever it resolves to.

/// Whether an allowlist has a rule for a URL's scheme, host and port.
pub(crate) fn allows(allowlist: &[String], scheme: &str, authority: &str) -> bool {
    let mut rules = allowlist.iter().filter_map(|rule| rule_for(rule, scheme));
    rules.any(|rule| rule_matches(rule, authority))
}

/// Returns the host and port of an allowlist rule, unless the rule names another scheme.
fn rule_for<'a>(rule: &'a str, scheme: &str) -> Option<&'a str> {
    let rule = rule.trim().trim_end_matches('/');
    let (named, host) = rule.split_once("://").unwrap_or((scheme, rule));
    named.eq_ignore_ascii_case(scheme).then_some(host)
}

/// Whether `allowlist` allows every request that `rule` allows.
pub fn covers(allowlist: &[String], rule: &str) -> bool {
    ["http", "https"]
        .into_iter()
        .all(|scheme| rule_for(rule, scheme).is_none_or(|host| allows(allowlist, scheme, host)))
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
