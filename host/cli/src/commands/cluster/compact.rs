//! `quorate cluster compact`: erases deleted data, and says where some may be left.

use quorate_types::compaction::{Compaction, NodeCompaction};

use crate::commands::Session;
use crate::exit::{Exit, fatal};
use crate::output::progress::Progress;
use crate::output::{Table, warn};

impl Session<'_> {
    pub(super) async fn compact(&self) -> anyhow::Result<()> {
        let progress = Progress::spinner("compacting");
        let compaction = self.client.compact().await?;
        drop(progress);
        self.output.item(&compaction, table)?;

        let kept = compaction.nodes.iter().map(|it| it.uploads_kept).max().unwrap_or(0);
        if kept > 0 {
            warn(format!(
                "uploads that nothing refers to yet were kept: {kept}; if they may hold the \
                 deleted data, compact again in an hour"
            ));
        }
        check_complete(&compaction)
    }
}

fn table(compaction: &Compaction) -> Table {
    let mut table = Table::new(&["NODE", "STATUS", "BLOBS DELETED", "UPLOADS KEPT"]);
    for NodeCompaction { node, blobs_deleted, uploads_kept, error, .. } in &compaction.nodes {
        let status = if error.is_some() { "incomplete" } else { "compacted" };
        table.row([
            node.to_string(),
            status.to_owned(),
            blobs_deleted.to_string(),
            uploads_kept.to_string(),
        ]);
    }
    if compaction.packs_rewritten > 0 {
        table.note(format!("packs rewritten: {}", compaction.packs_rewritten));
    }
    table
}

fn check_complete(compaction: &Compaction) -> anyhow::Result<()> {
    if compaction.complete {
        return Ok(());
    }

    let on_node = |it: &NodeCompaction| Some(format!("on {} ({})", it.node, it.error.as_ref()?));
    let mut places: Vec<_> = compaction.nodes.iter().filter_map(on_node).collect();
    if compaction.packs_unreadable > 0 {
        places.push(format!("in unreadable packs ({})", compaction.packs_unreadable));
    }
    let message = format!("deleted data may be left {}", places.join(", and "));
    let next = "repair what `quorate doctor` reports, and compact again";
    Err(fatal(Exit::CheckFailed, message, next))
}
