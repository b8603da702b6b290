//! `quorate plugin run`: runs an agent once, without a cluster.

use std::sync::Arc;

use anyhow::Context as _;
use parking_lot::Mutex;
use quorate_node::conformance::{LocalRun, run_agent};
use quorate_node::{
    Allowlist, Grants, HttpEgress, LocalMachine, Proxy, TcpConnections, Work, WorkKind,
    program_name,
};
use quorate_types::deployment::DeploymentSpec;
use quorate_types::secret::check_variables;
use quorate_types::{Payload, TraceId};
use serde_json::json;

use crate::args::plugin::RunArgs;
use crate::args::strings::{tcp_strings, to_strings};
use crate::commands::agent::deploy::parse_env;
use crate::commands::agent::{check_is_agent, instance};
use crate::commands::content;
use crate::exit::{Exit, fatal};
use crate::output::{self, Output, notice, raw};
use crate::plugin::{read, warn_of_fake_network};

pub(super) fn run(args: &RunArgs, output: Output) -> anyhow::Result<()> {
    let component = read(&args.component)?;
    check_is_agent(&args.component.to_string_lossy(), &component)?;
    warn_of_fake_network(args.component.display(), &component);

    let work = Work {
        kind: if args.task || args.session.is_some() { WorkKind::Task } else { WorkKind::Call },
        id: "local".to_owned(),
        attempt: 1,
        lease: None,
        capability: args.capability.as_deref().unwrap_or_default().to_owned(),
        content_type: args.content_type.to_string(),
        input: Payload::Inline(content(args.input.as_deref(), args.file.as_deref())?),
        trace: TraceId(1),
        deadline_ms: u64::try_from(args.deadline_ms.as_millis())?,
        http: None,
    };
    let usage = |message| fatal(Exit::Usage, message, "");
    let env = parse_env(&args.env).map_err(usage)?;
    check_variables(&env, &Default::default()).map_err(|error| usage(error.to_string()))?;
    let proxy = args.http_proxy.as_ref().map(|url| Proxy::new(url.expose(), &[])).transpose();
    let proxy = proxy.map_err(|error| usage(format!("--http-proxy: {error}")))?;
    let machine = LocalMachine {
        variables: env.into_iter().collect(),
        hosts: Allowlist::new(&to_strings(&args.http)),
        http: HttpEgress::new(proxy).into(),
        tcp: TcpConnections::default().restricted_to(&tcp_strings(&args.tcp)),
        log: |level, text| notice(&format!("{level}: {text}")),
    };
    let grants =
        if args.grants.is_empty() { Grants::ALL } else { args.grants.iter().copied().collect() };
    let name = program_name(&component, &args.component);
    let mut spec = DeploymentSpec::default();
    let archives = instance::apply(&args.instance, &mut spec)?;
    let run = LocalRun {
        component: &component,
        name: &name,
        grants,
        spec: &spec,
        archives,
        cache_dir: crate::plugin::compile_cache(),
        session: args.session.as_deref(),
    };

    let reply = Arc::new(Mutex::new(Reply::default()));
    let writer = Arc::clone(&reply);
    let write = Arc::new(move |part: &[u8]| writer.lock().write(part, output));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .context("cannot start the async runtime")?
        .block_on(run_agent(run, work, Box::new(machine), write))
        .map_err(|message| fatal(Exit::Failed, message, ""))?;
    std::mem::take(&mut *reply.lock()).finish(output)
}

/// A reply, which is printed as it arrives unless the output is JSON.
#[derive(Default)]
struct Reply {
    held: Vec<u8>,
    ends_line: bool,
    error: Option<anyhow::Error>,
}

impl Reply {
    fn write(&mut self, part: &[u8], output: Output) {
        if output.is_json() {
            self.held.extend_from_slice(part);
        } else if self.error.is_none() && !part.is_empty() {
            self.ends_line = part.ends_with(b"\n");
            self.error = raw(part).err();
        }
    }

    fn finish(self, output: Output) -> anyhow::Result<()> {
        if output.is_json() {
            let reply = Payload::Inline(self.held.into());
            return output.emit(&json!({ "reply": reply }), |_| String::new());
        }
        self.error.map_or(Ok(()), Err)?;
        if self.ends_line { Ok(()) } else { output::end_line() }
    }
}
