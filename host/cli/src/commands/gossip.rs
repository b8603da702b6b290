//! `quorate gossip`: reads, writes, lists and watches gossip keys.

use quorate_client::ClientError;
use quorate_types::RequestError;
use quorate_types::gossip::{GossipEntry, GossipWrite, GossipWritten};
use quorate_types::http::key_warning;
use quorate_types::problem::Problem;

use super::kv::{is_pattern, value_text};
use super::{Session, content, or_dash, prior_state};
use crate::args::gossip::GossipCommand;
use crate::args::value::millis;
use crate::output::{Table, notice, quote, raw, warn};

impl Session<'_> {
    pub(super) async fn gossip(&self, cmd: &GossipCommand) -> anyhow::Result<()> {
        match cmd {
            GossipCommand::Put { key, value, file, clock, lww, ttl } => {
                key_warning(key).into_iter().for_each(warn);
                let mut write = GossipWrite::put(key, content(value.as_deref(), file.as_deref())?);
                (write.clock, write.lww, write.ttl_ms) = (clock.clone(), *lww, ttl.map(millis));
                let written = self.client.gossip_write(self.global.namespace(), &write).await?;
                self.print_written(key, &written)
            }
            GossipCommand::Del { key, clock } => {
                let mut write = GossipWrite::delete(key);
                write.clock.clone_from(clock);
                self.gossip_del(&write).await
            }
            GossipCommand::Get { key } => self.gossip_get(key).await,
            GossipCommand::Ls { prefix, limit, cursor } => {
                self.gossip_ls(prefix, cursor.as_deref(), *limit).await
            }
            GossipCommand::Watch { prefix, initial } => {
                let namespace = self.global.namespace();
                let mut changes = self.client.gossip_watch(namespace, prefix, *initial).await?;
                while let Some(entry) = changes.next().await {
                    self.output.follow(&entry?, line)?;
                }
                Ok(())
            }
        }
    }

    async fn gossip_del(&self, write: &GossipWrite) -> anyhow::Result<()> {
        let (namespace, key) = (self.global.namespace(), &write.key);
        let before = prior_state(self.client.gossip_get(namespace, key).await)?;
        let written = self.client.gossip_write(namespace, write).await?;
        if matches!(before, Ok(None)) {
            let hint =
                "; patterns are not expanded, so delete each key of `quorate gossip ls PREFIX`";
            let hint = if is_pattern(key) { hint } else { "" };
            warn(format!("nothing was deleted: this node has no gossip key `{key}`{hint}"));
        } else if written.siblings > 0 {
            warn(format!(
                "gossip key `{key}` still has values, which the delete's clock does not cover"
            ));
        }
        self.print_written(key, &written)
    }

    fn print_written(&self, key: &str, written: &GossipWritten) -> anyhow::Result<()> {
        self.output.item(written, |written| {
            let mut table = Table::fields();
            table.field("values", written.siblings);
            table.field("clock", or_dash(written.clock.as_ref()));
            if written.clock.is_none() {
                table.note(format!(
                    "the key has other values; to replace them, omit --clock, or pass the one from: \
                     quorate gossip get {}",
                    quote(key)
                ));
            }
            table
        })
    }

    async fn gossip_get(&self, key: &str) -> anyhow::Result<()> {
        let found = self.client.gossip_get(self.global.namespace(), key).await?;
        let missing = || Problem::from(RequestError::NotFound(format!("gossip key `{key}`")));
        let entry = found.ok_or_else(|| ClientError::from(missing()))?;
        if self.output.is_json() {
            return self.output.item(&entry, |_| Table::fields());
        }
        // A single value is printed exactly, as by `quorate kv get`.
        if let [value] = &entry.values[..] {
            raw(&value.0)?;
            notice("");
        } else {
            entry.values.iter().try_for_each(|value| raw(&[&value.0[..], b"\n"].concat()))?;
        }
        notice(&format!("clock {}", entry.clock));
        Ok(())
    }

    async fn gossip_ls(
        &self,
        prefix: &str,
        cursor: Option<&str>,
        limit: u32,
    ) -> anyhow::Result<()> {
        let page = self.client.gossip_list(self.global.namespace(), prefix, cursor, limit).await?;
        self.output.list(&page, &page.entries, |entries| {
            let mut table = Table::new(&["KEY", "SIBLINGS", "VALUES"]);
            for entry in entries {
                table.row([entry.key.clone(), entry.values.len().to_string(), values(entry)]);
            }
            if let Some(cursor) = &page.cursor {
                table.note(format!("more: --cursor {}", quote(cursor)));
            }
            table
        })?;
        if self.output.is_json() {
            self.output.more(page.cursor.as_deref());
        }
        Ok(())
    }
}

fn values(entry: &GossipEntry) -> String {
    entry.values.iter().map(value_text).collect::<Vec<_>>().join(" | ")
}

fn line(entry: &GossipEntry) -> String {
    if entry.values.is_empty() {
        return format!("deleted {}", entry.key);
    }
    format!("put {} {}", entry.key, values(entry))
}
