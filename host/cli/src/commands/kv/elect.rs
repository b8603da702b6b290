//! `quorate elect`: campaigns in an election, or observes an election or a lock.

use quorate_client::StreamSession;
use quorate_types::Token;
use quorate_types::kv::{Holder, LeaseId, LockKind, Revision, Value};
use serde::Serialize;

use super::hold::{Held, release_and_exit};
use super::value_text;
use crate::args::kv::{ElectArgs, ElectCommand};
use crate::args::strings::to_strings;
use crate::commands::Session;
use crate::deadline;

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
        let value = Value::from(&*args.value);
        let (kind, namespace) = (LockKind::Election, self.global.namespace());
        let campaign = async |link: StreamSession, options| {
            link.campaign(namespace, name, options, value).await
        };
        let (link, lead) = self.acquire((kind, name), &args.lease, campaign).await?;
        let held = Held { link: &link, kind, name, token: lead.token(), lease: lead.lease() };
        if !args.command.is_empty() {
            let result = self.run_while_held(&held, &args.lease, &to_strings(&args.command)).await;
            return release_and_exit(result, lead.resign()).await;
        }
        let mut signals = crate::signals::Signals::listen()?;
        let elected =
            Elected { election: name.to_string(), token: lead.token(), lease: lead.lease().id() };
        self.output.emit(&elected, |elected| {
            format!(
                "elected leader of {} with fencing token {}; interrupt to resign",
                elected.election, elected.token
            )
        })?;
        let error = tokio::select! {
            _signal = signals.next() => None,
            () = self.lost(&held) => Some(self.lost_error(&held, "")),
            () = deadline::reached() => Some(deadline::error()),
        };
        match error {
            None => Ok(lead.resign().await?),
            Some(error) => release_and_exit(Err(error), lead.resign()).await,
        }
    }

    pub(crate) async fn observe(&self, kind: LockKind, name: &str) -> anyhow::Result<()> {
        let link = self.client.connect_stream().await?;
        let mut changes = link.observe(self.global.namespace(), kind, name).await?;
        let role = if kind == LockKind::Election { "leader" } else { "holder" };
        while let Some(next) = changes.next().await {
            let (revision, holder) = next?;
            self.output.follow(&Observed { revision, holder }, |change| match &change.holder {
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
