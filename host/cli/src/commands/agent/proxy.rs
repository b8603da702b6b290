//! `quorate agent proxy`: serves a capability from an unchanged HTTP server.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use quorate_client::proxy::{Credential, Gauges, Proxy, Upstream, UpstreamOptions};
use quorate_types::http::{Registered, Registration};
use quorate_types::routing::AgentProfile;
use quorate_types::{AgentId, Incarnation, parse};
use serde::Serialize;

use crate::args::proxy::ProxyArgs;
use crate::args::strings::{label_map, to_strings};
use crate::commands::Session;
use crate::exit::{Exit, fatal};
use crate::input;
use crate::output::comma_list;

/// Printed after each registration.
#[derive(Serialize)]
struct Serving<'a> {
    id: AgentId,
    incarnation: Incarnation,
    name: &'a str,
    upstream: &'a str,
}

impl Session<'_> {
    pub(super) async fn proxy(&self, args: &ProxyArgs) -> anyhow::Result<()> {
        let profile = AgentProfile::new(label_map(&args.labels)?, args.weight, true);
        profile.check().map_err(invalid)?;

        let options = UpstreamOptions {
            url: args.upstream.to_string(),
            credential: credential(args)?,
            health_path: args.health_path.as_ref().map(String::from),
            idle_timeout: args.idle_timeout,
            reuses_connections: args.reuse_connections,
            retry_on: args.retry_on.clone(),
        };
        let upstream = Upstream::new(options).map_err(invalid)?;
        let gauges = (!args.metrics.is_empty())
            .then(|| Gauges::new(&upstream, &args.metrics_path, args.metrics.clone()))
            .transpose()
            .map_err(invalid)?;

        let name = args.name.as_ref().map_or_else(random_name, String::from);
        let registration = Registration {
            namespace: Some(self.global.namespace().to_owned()),
            ..Registration::new(name.clone(), to_strings(&args.capabilities), args.slots)
        };

        let url = upstream.url().to_string();
        let routes = comma_list(args.capabilities.iter().map(|it| format!("/v1/http/{it}")));
        let announce = |Registered { id, incarnation }| {
            let serving = Serving { id, incarnation, name: &name, upstream: &url };
            // A closed standard output is no reason to stop serving.
            self.output
                .emit(&serving, |_| format!("{id} `{name}` serves {routes} from {url}"))
                .ok();
        };

        let proxy = Proxy {
            client: self.client.clone(),
            registration,
            profile,
            upstream: Arc::new(upstream),
            gauges,
            drain_timeout: args.drain_timeout,
        };
        Ok(proxy.run(announce).await?)
    }
}

fn credential(args: &ProxyArgs) -> anyhow::Result<Option<Credential>> {
    let secret = if let Some(path) = &args.credential_file {
        let bytes = input::secret_bytes(path, "--credential-file")?;
        parse::text(&bytes).map_err(invalid)?.into_owned()
    } else if let Some(variable) = args.credential_env.as_deref() {
        // The name is not printed, because it may be the credential itself.
        std::env::var(variable).map_err(|_unset| {
            let message = "the variable that --credential-env names is not set, or is not UTF-8";
            fatal(Exit::Usage, message, "export the variable, and pass its name without `$`")
        })?
    } else {
        return Ok(None);
    };

    Credential::new(&secret, args.credential_header.as_deref()).map(Some).map_err(invalid)
}

fn random_name() -> String {
    format!("proxy-{:012x}", RandomState::new().hash_one(std::process::id()) >> 16)
}

fn invalid(error: impl ToString) -> anyhow::Error {
    fatal(Exit::Usage, error.to_string(), "quorate agent proxy --help")
}
