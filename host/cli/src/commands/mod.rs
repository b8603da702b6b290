//! Command implementations. Commands that talk to a running cluster are methods of [`Session`].

mod agent;
mod audit;
mod bft;
mod call;
pub(crate) mod cluster;
pub(crate) mod demo;
pub(crate) mod dev;
mod events;
mod kv;
pub(crate) mod node;
pub(crate) mod plugin;
mod policy;
pub(crate) mod sim;
pub(crate) mod storage;
mod task;
mod wait_hint;

use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use quorate_client::{Client, ClientOptions};
use quorate_types::service::Consistency;

use crate::args::{AuditCommand, Cli, Command, Global};
use crate::context::{self, Context};
use crate::output::Output;

struct Session<'a> {
    client: Client,
    output: Output,
    global: &'a Global,
}

/// Runs a command that needs a cluster.
pub(crate) fn run(cli: &Cli, output: Output) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    let session = Session { client: client(&cli.global)?, output, global: &cli.global };
    runtime.block_on(session.run(&cli.command))
}

/// Creates a client from the flags, the environment and the context file.
pub(crate) fn client(global: &Global) -> anyhow::Result<Client> {
    let context = resolve_context(global)?;
    let timeout = timeout(global);
    Ok(Client::new(ClientOptions { urls: context.urls, token: context.token, timeout })?)
}

fn resolve_context(global: &Global) -> anyhow::Result<Context> {
    let file = Context::read(&context::path()?)?;
    Context::resolve(&global.url, global.token.as_deref(), file)
}

const fn timeout(global: &Global) -> Duration {
    Duration::from_secs(global.timeout)
}

impl Session<'_> {
    async fn run(&self, command: &Command) -> anyhow::Result<()> {
        match command {
            Command::Task(cmd) => self.task(cmd).await,
            Command::Call(args) => self.call(args).await,
            Command::Kv(cmd) => self.kv(cmd).await,
            Command::Lock(args) => self.lock(args).await,
            Command::Elect(args) => self.elect(args).await,
            Command::Agent(cmd) => self.agent(cmd).await,
            Command::Policy(cmd) => self.policy(cmd).await,
            Command::Cluster(cmd) => self.cluster(cmd).await,
            Command::Member(cmd) => self.member(cmd).await,
            Command::Events(args) => self.events(args).await,
            Command::Decide(args) => self.decide(args).await,
            Command::Bft(cmd) => self.bft(cmd).await,
            Command::Audit(AuditCommand::Ls { limit }) => self.audit(*limit).await,
            Command::Node(_)
            | Command::Dev(_)
            | Command::Demo(_)
            | Command::Sim(_)
            | Command::Plugin(_)
            | Command::Storage(_) => {
                unreachable!("these commands are dispatched without a session")
            }
        }
    }
}

const fn consistency(stale: bool) -> Consistency {
    if stale { Consistency::Stale } else { Consistency::Linearizable }
}

/// The bytes given by `--input` or `--file`, or none if both are absent.
fn content(text: Option<&str>, file: Option<&Path>) -> anyhow::Result<Bytes> {
    match (text, file) {
        (Some(text), _) => Ok(Bytes::copy_from_slice(text.as_bytes())),
        (None, Some(path)) => read(path),
        (None, None) => Ok(Bytes::new()),
    }
}

/// Reads a file, or standard input for `-`.
fn read(path: &Path) -> anyhow::Result<Bytes> {
    if path == Path::new("-") {
        let mut bytes = Vec::new();
        std::io::stdin().lock().read_to_end(&mut bytes).context("cannot read standard input")?;
        return Ok(bytes.into());
    }
    crate::exit::read(path, "").map(Bytes::from)
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}
