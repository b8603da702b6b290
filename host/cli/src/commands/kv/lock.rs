//! `quorate lock`: holds a lock while a command runs. By default a held lock is bound to this
//! process's stream, so it is released however the process exits.

use quorate_client::StreamSession;
use quorate_types::kv::{LockInfo, LockKind};

use super::hold::{Held, release_and_exit};
use super::value_text;
use crate::args::kv::{LockArgs, LockCommand};
use crate::args::strings::to_strings;
use crate::commands::Session;
use crate::output::Table;

const PAGE: u32 = 1000;

impl Session<'_> {
    pub(crate) async fn lock(&self, args: &LockArgs) -> anyhow::Result<()> {
        let name = match (&args.subcommand, &args.name) {
            (Some(LockCommand::Ls), _) => return self.list_holders(LockKind::Lock).await,
            (Some(LockCommand::Observe { name }), _) => {
                return self.observe(LockKind::Lock, name).await;
            }
            (None, Some(name)) => name,
            (None, None) => unreachable!("clap requires a name or a subcommand"),
        };
        let (kind, namespace) = (LockKind::Lock, self.global.namespace());
        let lock = async |link: StreamSession, options| link.lock(namespace, name, options).await;
        let (link, guard) = self.acquire((kind, name), &args.lease, lock).await?;
        let held = Held { link: &link, kind, name, token: guard.token(), lease: guard.lease() };
        let result = self.run_while_held(&held, &args.lease, &to_strings(&args.command)).await;
        release_and_exit(result, guard.release()).await
    }

    pub(crate) async fn list_holders(&self, kind: LockKind) -> anyhow::Result<()> {
        let link = self.client.connect_stream().await?;
        let mut entries: Vec<LockInfo> = Vec::new();
        let mut cursor = None;
        loop {
            let page = link.list_locks(self.global.namespace(), kind, cursor, PAGE).await?;
            entries.extend(page.seats);
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        self.output.list(&entries, &entries, |entries| {
            let mut table = Table::new(&["NAME", "HOLDER", "TOKEN", "WAITING", "VALUE"]);
            for entry in entries {
                let Some(holder) = &entry.holder else { continue };
                table.row([
                    entry.name.to_string(),
                    holder.lease.to_string(),
                    holder.token.to_string(),
                    entry.waiting.len().to_string(),
                    value_text(&holder.value),
                ]);
            }
            table
        })
    }
}
