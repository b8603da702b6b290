//! The connections of a worker whose handlers are in another language.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Url;

use crate::client::Client;
use crate::credentials::Setting;
use crate::error::ClientError;
use crate::http::connector::Connector;
pub use crate::worker_loop::network::{Engine, Network, Orders};

/// Creates a client from settings that the other language has resolved, so it reads no variable.
/// Each URL has a scheme, and may have the path under which a proxy serves the node.
pub fn client(
    urls: &[String],
    token: Setting,
    ca: Setting,
    timeout: Duration,
) -> Result<Client, ClientError> {
    let parse = |url: &String| Url::parse(url).map_err(|_cause| ClientError::Address(url.clone()));
    let nodes = urls.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let has_tls = nodes.iter().any(|url| url.scheme() == "https");

    Client::assemble(Arc::new(Connector::new(token, ca, has_tls)?), nodes, timeout)
}

/// A random number for `Config::unique`.
pub fn unique(client: &Client) -> u128 {
    client.new_trace_id().0
}
