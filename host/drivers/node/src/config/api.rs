//! The `[api]` table, and the names under which clients reach the node.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use quorate_types::address::Address;
use serde::Deserialize;

use super::{NodeConfig, values};
use crate::machine;

/// `[api]`
#[derive(Clone, Debug, Deserialize)]
pub struct ApiSection {
    /// The listen address of the HTTP API.
    #[serde(deserialize_with = "values::listen_address")]
    pub listen: SocketAddr,
    /// The URL that the member list gives to clients. Default: the node's host and the port of
    /// `listen`.
    #[serde(default, deserialize_with = "values::url")]
    pub advertise: Option<String>,
    /// A secret file that holds the admin token, on one line and at least 16 characters long. Use
    /// the same token on every node. The key is required without `cluster.secret_file` or
    /// `credentials_file`. Default: a token derived from the cluster secret.
    pub token_file: Option<PathBuf>,
    /// On a worker, the file in which it keeps the
    /// [credentials that the servers issue](docs/operate/security.md#worker-nodes). The node writes
    /// it.
    pub credentials_file: Option<PathBuf>,
    /// Whether the API serves TLS. Set it to `false` to serve plain HTTP behind a proxy.
    /// Default: `true` off loopback or with `tls_cert`.
    pub tls: Option<bool>,
    /// A PEM [certificate chain](docs/reference/configuration.md#certificates), used instead of one
    /// from the cluster's CA.
    pub tls_cert: Option<PathBuf>,
    /// The key of that certificate, in PEM.
    pub tls_key: Option<PathBuf>,
    /// Further names that requests may use in `Host`, and that the node's certificate covers.
    /// `*.example.org` and `*` are patterns. The node's own names and `localhost` are always
    /// allowed.
    #[serde(default, deserialize_with = "values::hosts")]
    pub allowed_hosts: Vec<String>,
    /// The origins whose pages may use [tickets](docs/guides/events.md), such as
    /// `https://app.example.org`, or `*` for all.
    #[serde(default, deserialize_with = "values::origins")]
    pub allowed_origins: Vec<String>,
    /// The limit on client [connections](docs/reference/configuration.md#connections) of all kinds.
    /// The limit on open files may lower it. Default: `watches_max` + `sessions_max` + 8,192.
    pub connections_max: Option<NonZeroUsize>,
    /// The limit on HTTP watches and event streams. Default: `10000`.
    pub watches_max: Option<NonZeroUsize>,
    /// The limit on native streams (`StreamSession`). Default: `1024`.
    pub sessions_max: Option<NonZeroUsize>,
}

impl ApiSection {
    /// Whether the API serves TLS.
    pub fn uses_tls(&self) -> bool {
        self.tls.unwrap_or(self.tls_cert.is_some() || !self.listen.ip().is_loopback())
    }

    pub(super) fn check(&self, has_secret: bool) -> Result<(), String> {
        let has_token = self.token_file.is_some() || self.credentials_file.is_some() || has_secret;
        let reason = if !has_token {
            "api.token_file is missing; set it, or cluster.secret_file"
        } else if self.tls_cert.is_some() != self.tls_key.is_some() {
            "api.tls_cert and api.tls_key must be set together"
        } else if self.tls_cert.is_some() && !self.uses_tls() {
            "api.tls_cert is set, but api.tls is false"
        } else {
            return Ok(());
        };
        Err(reason.to_owned())
    }
}

impl NodeConfig {
    /// Returns the URL at which clients reach this node.
    pub fn api_url(&self) -> String {
        let (listen, own) = (self.api.listen, &self.own_member().address);
        let is_named = own.socket_addr().is_none() && !listen.ip().is_loopback();
        let address = if is_named || listen.ip().is_unspecified() {
            own.with_port(listen.port())
        } else {
            Address::from(listen)
        };
        let scheme = if self.api.uses_tls() { "https" } else { "http" };
        self.api.advertise.clone().unwrap_or_else(|| format!("{scheme}://{address}"))
    }

    /// Returns the host names and IP addresses of this node's API, without brackets or ports.
    pub fn api_hosts(&self) -> Vec<String> {
        let ip = self.api.listen.ip();
        let mut hosts = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
        if self.api.uses_tls() || !ip.is_loopback() {
            hosts.push(self.own_member().address.host());
        }
        if ip.is_unspecified() {
            hosts.extend(machine::host_name());
            hosts.extend(machine::address().map(|ip| ip.to_string()));
        } else {
            hosts.push(ip.to_string());
        }
        let url = self.api.advertise.as_deref().and_then(|url| quorate_types::parse::url(url).ok());
        hosts.extend(url.and_then(|url| Some(url.host_str()?.replace(['[', ']'], ""))));
        hosts.extend(self.api.allowed_hosts.iter().cloned());
        let mut unique = Vec::new();
        for host in hosts.iter().map(|host| host.trim_end_matches('.').to_owned()) {
            if !unique.contains(&host) {
                unique.push(host);
            }
        }
        unique
    }
}
