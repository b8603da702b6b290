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
    /// The URL that clients should use, if it is not the node's own host and port.
    #[serde(default, deserialize_with = "values::url")]
    pub advertise: Option<String>,
    /// The admin token, in a private file. By default it derives from the cluster secret.
    pub token_file: Option<PathBuf>,
    /// The file in which a worker keeps the credentials that the servers issue to it.
    pub credentials_file: Option<PathBuf>,
    /// Whether to serve TLS. By default, with a certificate file or off loopback.
    pub tls: Option<bool>,
    /// The operator's certificate chain, in PEM.
    pub tls_cert: Option<PathBuf>,
    /// The key of that certificate, in PEM.
    pub tls_key: Option<PathBuf>,
    /// Further names that requests may use, and that the node's certificate is for.
    #[serde(default, deserialize_with = "values::hosts")]
    pub allowed_hosts: Vec<String>,
    /// The origins of the pages that may use tickets.
    #[serde(default, deserialize_with = "values::origins")]
    pub allowed_origins: Vec<String>,
    /// The limit on client connections of all kinds. The limit on open files may lower it.
    pub connections_max: Option<NonZeroUsize>,
    /// The limit on HTTP watches and event streams.
    pub watches_max: Option<NonZeroUsize>,
    /// The limit on native streams.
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
