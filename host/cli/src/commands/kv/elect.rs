//! `quorate elect`: campaigns in an election, or observes an election or a lock.

use quorate_types::Token;
use quorate_types::kv::{Holder, LeaseId, LockKind, Revision, Value};
use serde::Serialize;

use super::lock::{release_and_exit, run_with_lease};
use super::value_text;
use crate::args::kv::{ElectArgs, ElectCommand};
use crate::commands::Session;
use crate::commands::wait_hint::with_hint;
use crate::exit::{Exit, fatal};
use crate::output::notice;

#[derive(Serialize)]
struct Elected {
    election: String,
    token: Token,
    lease: LeaseId,
}

#[derive(Serialize)]
struct Observed {
    revision: Revision,
    holder: Option<Holder>,
}

impl Session<'_> {
    pub(crate) async fn elect(&self, args: &ElectArgs) -> anyhow::Result<()> {
        let name = match (&args.subcommand, &args.name) {
            (Some(ElectCommand::Observe { name }), _) => {
                return self.observe(LockKind::Election, name).await;
            }
            (Some(ElectCommand::Ls), _) => return self.list_holders(LockKind::Election).await,
            (None, Some(name)) => name,
            (None, None) => unreachable!("clap requires a name or a subcommand"),
        };
        let link = self.client.connect_stream().await?;
        let value = Value::from(args.value.as_str());
        let campaign = link.campaign(&self.global.namespace, name, args.lease.hold(), value);
        let hint = format!("note: waiting to lead {name}; see `quorate elect ls`");
        let lead = with_hint(campaign, async { notice(&hint) }).await?;
        if !args.command.is_empty() {
            let result = run_with_lease(&args.command, lead.token(), lead.lease()).await;
            return release_and_exit(result, lead.resign()).await;
        }
        let mut signals = crate::signals::Signals::listen()?;
        let elected =
            Elected { election: name.clone(), token: lead.token(), lease: lead.lease().id() };
        self.output.emit(&elected, |elected| {
            format!(
                "elected leader of {} with fencing token {}; interrupt to resign",
                elected.election, elected.token
            )
        })?;
        let lost = tokio::select! {
            _signal = signals.next() => false,
            () = lead.lease().lost() => true,
        };
        let resigned = lead.resign().await;
        if lost {
            let next = format!("find the new leader with `quorate elect observe {name}`");
            return Err(fatal(Exit::Conflict, "leadership lost", next));
        }
        Ok(resigned?)
    }

    pub(crate) async fn observe(&self, kind: LockKind, name: &str) -> anyhow::Result<()> {
        let link = self.client.connect_stream().await?;
        let mut changes = link.observe(&self.global.namespace, kind, name).await?;
        let role = if kind == LockKind::Election { "leader" } else { "holder" };
        while let Some(next) = changes.next().await {
            let (revision, holder) = next?;
            self.output.emit(&Observed { revision, holder }, |change| match &change.holder {
                None => format!("{} no {role}", change.revision),
                Some(holder) => format!(
                    "{} {} is the {role} with fencing token {}: {}",
                    change.revision,
                    holder.lease,
                    holder.token,
                    value_text(&holder.value)
                ),
            })?;
        }
        Ok(())
    }
}
