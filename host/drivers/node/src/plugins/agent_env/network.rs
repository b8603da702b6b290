//! The outside hosts that an agent may reach, and those that the node allows deployments.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_http_egress::{Allowlist, TcpRule, covers, rule_warning};
use quorate_types::deployment::DeploymentSpec;
use quorate_types::service::ReplyFuture;
use quorate_types::tcp_egress::{TcpEgress, TcpError, TcpErrorKind, TcpStream};
use tokio::sync::Notify;

use super::SharedEnv;
use crate::config::PluginsSection;

/// One agent's access to outside hosts.
#[derive(Clone)]
pub(crate) struct AgentNetwork {
    pub(super) http: Allowlist,
    pub(super) tcp: Arc<dyn TcpEgress>,
}

impl AgentNetwork {
    /// The access of an agent in the config file, which only its own rules limit.
    pub(crate) fn configured(shared_env: &SharedEnv, http: &[String], tcp: &[String]) -> Self {
        Self { http: Allowlist::new(http), tcp: shared_env.tcp.restricted_to(tcp) }
    }

    /// The access of a deployment that has passed [`NodeRules::check`].
    pub(crate) fn deployed(
        shared_env: &SharedEnv,
        spec: &DeploymentSpec,
        node: &NodeRules,
    ) -> Self {
        let http = Allowlist::new(&spec.http_rules()).within(node.http.clone());
        Self { http, tcp: shared_env.tcp.restricted_to(&spec.tcp) }
    }
}

/// The hosts that this node lets deployed agents reach. `None` lets a deployment name any.
#[derive(Clone)]
pub(crate) struct NodeRules {
    http: Option<Arc<[String]>>,
    tcp: Option<Arc<[TcpRule]>>,
}

impl NodeRules {
    pub(crate) fn new(config: &PluginsSection) -> Self {
        let tcp = config.tcp.iter().filter_map(|rule| rule.parse().ok());
        Self {
            http: (!config.http_any_host).then(|| config.http.as_slice().into()),
            tcp: (!config.tcp_any_host).then(|| tcp.collect()),
        }
    }

    /// Checks the form of a deployment's rules, which does not depend on the node.
    pub(crate) fn check_form(spec: &DeploymentSpec) -> Result<(), String> {
        if let Some(warning) = spec.http.iter().find_map(|rule| rule_warning(rule)) {
            return Err(warning);
        }
        tcp_rules(spec).map(drop)
    }

    /// Checks that this node allows every host of a deployment.
    pub(crate) fn check(&self, spec: &DeploymentSpec) -> Result<(), String> {
        let refusal = |key: &str, rule: &str| {
            Err(format!("`{rule}` is not in `{key}` under [plugins] in the node's config file"))
        };

        if let Some(allowed) = &self.http
            && let Some(rule) = spec.http_rules().iter().find(|rule| !covers(allowed, rule))
        {
            return refusal("http", rule);
        }

        let Some(allowed) = &self.tcp else { return Ok(()) };
        for rule in tcp_rules(spec)? {
            if !allowed.iter().any(|wider| wider.covers(&rule)) {
                return refusal("tcp", &rule.to_string());
            }
        }
        Ok(())
    }
}

fn tcp_rules(spec: &DeploymentSpec) -> Result<Vec<TcpRule>, String> {
    let rules: Result<_, _> = spec.tcp.iter().map(|rule| rule.parse()).collect();
    rules.map_err(|error| format!("an entry of `tcp` is invalid: {error}"))
}

/// The network of the leader's trial, which reports the first attempt to use it and never answers.
pub(super) struct HeldTcp(pub(super) Arc<Notify>);

impl HeldTcp {
    fn hold<T: Send + 'static>(&self) -> ReplyFuture<T> {
        self.0.notify_one();
        Box::pin(pending())
    }

    fn deny<T>(&self) -> Result<T, TcpError> {
        self.0.notify_one();
        Err(TcpErrorKind::Denied.because("the trial of a deployment opens no connections"))
    }
}

impl TcpEgress for HeldTcp {
    fn connect(
        &self,
        _host: String,
        _port: u16,
    ) -> ReplyFuture<Result<Box<dyn TcpStream>, TcpError>> {
        self.hold()
    }

    fn resolve(&self, _name: String) -> ReplyFuture<Result<Vec<SocketAddr>, TcpError>> {
        self.hold()
    }

    fn check_address(&self, _address: SocketAddr) -> Result<(), TcpError> {
        self.deny()
    }

    fn reserve_socket(&self) -> Result<Box<dyn Send + Sync>, TcpError> {
        self.deny()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn spec(http: &str, tcp: &str) -> DeploymentSpec {
        let mut spec = DeploymentSpec::default();
        spec.set_http_rules(strings(http));
        spec.tcp = strings(tcp);
        spec
    }

    #[test]
    fn node_must_allow_each_rule_under_its_own_key() {
        let http = strings("web.test:81");
        let tcp = strings("*.db.test:5432");
        let node = NodeRules::new(&PluginsSection { http, tcp, ..Default::default() });
        assert_eq!(node.check(&spec("web.test:81", "a.db.test:5432")), Ok(()));

        for (spec, cause) in [
            (spec("public", ""), "`public` is not in `http`"),
            (spec("a.db.test:5432", ""), "`a.db.test:5432` is not in `http`"),
            (spec("", "web.test:81"), "`web.test:81` is not in `tcp`"),
            (spec("", "a.db.test:5433"), "`a.db.test:5433` is not in `tcp`"),
        ] {
            assert!(node.check(&spec).is_err_and(|error| error.contains(cause)), "{cause}");
        }
    }

    #[test]
    fn any_http_host_allows_no_tcp() {
        let node = NodeRules::new(&PluginsSection { http_any_host: true, ..Default::default() });
        assert_eq!(node.check(&spec("public a.test", "")), Ok(()));
        assert!(node.check(&spec("", "a.test:1")).is_err());
    }

    #[test]
    fn tcp_rule_without_a_port_is_malformed() {
        let error = NodeRules::check_form(&spec("public", "db.test")).expect_err("no port");
        assert!(error.contains("HOST:PORT"), "{error}");
    }
}
