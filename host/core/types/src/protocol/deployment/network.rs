//! The outside hosts that a deployment's replicas may reach.

use super::DeploymentSpec;

/// The HTTP rule that allows every host with a public address.
pub const PUBLIC_RULE: &str = "public";

/// The rule for a host that is itself named `public`. A rule's trailing slash has no other effect.
const HOST_NAMED_PUBLIC: &str = "public/";

/// Whether an HTTP rule from a flag or a file is [`PUBLIC_RULE`].
pub fn is_public_rule(rule: &str) -> bool {
    rule.trim().eq_ignore_ascii_case(PUBLIC_RULE)
}

impl DeploymentSpec {
    /// Returns `http` and `http_public` as one list, in the form of flags and files.
    pub fn http_rules(&self) -> Vec<String> {
        // Release 0.1.0 stored `public` as a host's name, which must not widen.
        let hosts = self.http.iter().map(String::as_str);
        let hosts = hosts.map(|host| if is_public_rule(host) { HOST_NAMED_PUBLIC } else { host });

        hosts.chain(self.http_public.then_some(PUBLIC_RULE)).map(str::to_owned).collect()
    }

    /// Sets `http` and `http_public` from one list, in the form of flags and files.
    pub fn set_http_rules(&mut self, mut rules: Vec<String>) {
        self.http_public = rules.iter().any(|rule| is_public_rule(rule));
        rules.retain(|rule| !is_public_rule(rule));
        self.http = rules;
    }

    /// Whether the replicas may open TCP connections or reach every public host, which needs
    /// feature level 28.
    pub const fn has_tcp_or_public(&self) -> bool {
        self.http_public || !self.tcp.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_rule_is_stored_apart_from_the_hosts() {
        let mut spec = DeploymentSpec::default();
        spec.set_http_rules(vec!["Public".to_owned(), "a.test".to_owned()]);

        assert!(spec.http_public);
        assert_eq!(spec.http, ["a.test"]);
        assert_eq!(spec.http_rules(), ["a.test", "public"]);
    }

    #[test]
    fn stored_host_named_public_stays_a_host() {
        let mut spec = DeploymentSpec { http: vec!["public".to_owned()], ..Default::default() };
        assert_eq!(spec.http_rules(), ["public/"]);

        spec.set_http_rules(spec.http_rules());
        assert!(!spec.http_public);
    }
}
