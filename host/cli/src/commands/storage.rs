//! `quorate storage`: offline inspection of a stopped node's data directory, or of a backup.

use std::path::Path;

use anyhow::Context as _;
use quorate_node::storage::{Check, InspectError, Inspection, inspect, inspect_backup, verify};
use quorate_node::{BackupError, FileDiskError};
use serde::Serialize;

use super::or_dash;
use crate::args::run::{DataDirArgs, StorageCommand, VerifyArgs};
use crate::exit::{Exit, fatal};
use crate::output::progress::Progress;
use crate::output::{Output, Table, quote};

#[derive(Serialize)]
struct VerifyReport<'a> {
    sound: bool,
    checks: &'a [Check],
}

pub(crate) fn run(cmd: &StorageCommand, output: Output) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .context("cannot start the async runtime")?;
    let _progress = Progress::spinner("checking the stored data");
    match cmd {
        StorageCommand::Verify(VerifyArgs { path }) if path.is_file() => {
            let found = inspect_backup(path).map_err(|error| backup_error(error, path))?;
            let next = "take a new backup: quorate cluster backup FILE".to_owned();
            print_checks(output, &found.checks, path, next)
        }
        StorageCommand::Verify(VerifyArgs { path: dir }) => {
            let checks =
                runtime.block_on(verify(dir)).map_err(|error| inspect_error(error, dir))?;
            print_checks(
                output,
                &checks,
                dir,
                format!("quorate storage inspect {}", quote(dir.display())),
            )
        }
        StorageCommand::Inspect(DataDirArgs { dir }) => {
            let found =
                runtime.block_on(inspect(dir)).map_err(|error| inspect_error(error, dir))?;
            output.item(&found, inspection_table)
        }
    }
}

fn print_checks(output: Output, checks: &[Check], path: &Path, next: String) -> anyhow::Result<()> {
    let failed = checks.iter().filter(|check| !check.valid).count();
    let report = VerifyReport { sound: failed == 0, checks };
    output.list(&report, checks, checks_table)?;
    if failed == 0 {
        return Ok(());
    }
    let message = format!("{failed} of {} checks of {} failed", checks.len(), path.display());
    Err(fatal(Exit::CheckFailed, message, next))
}

pub(super) fn backup_advice(error: &BackupError) -> (Exit, &'static str) {
    match error {
        BackupError::Io(_) => (Exit::NotFound, "check the backup's path and permissions"),
        BackupError::NotABackup => (Exit::Usage, "pass a file from `quorate cluster backup`"),
        BackupError::Format { .. } => (Exit::Conflict, "upgrade; see `quorate --version`"),
        BackupError::Truncated { .. } | BackupError::Corrupt { .. } => {
            (Exit::CheckFailed, "take a new backup: quorate cluster backup FILE")
        }
    }
}

fn backup_error(error: BackupError, file: &Path) -> anyhow::Error {
    let (exit, next) = backup_advice(&error);
    let message =
        format!("{:#}", anyhow::Error::from(error).context(format!("{}", file.display())));
    fatal(exit, message, next)
}

fn inspect_error(error: InspectError, dir: &Path) -> anyhow::Error {
    let (exit, next) = match &error {
        InspectError::Disk(FileDiskError::InUse { .. }) => {
            (Exit::Conflict, "stop the node first; it has the directory open")
        }
        InspectError::Disk(FileDiskError::Io { .. }) | InspectError::NoIdentity(_) => {
            (Exit::NotFound, "pass the `data_dir` from the node's config file")
        }
        InspectError::Read(_) => (Exit::Failed, ""),
    };
    let message = format!("{:#}", anyhow::Error::from(error).context(format!("{}", dir.display())));
    fatal(exit, message, next)
}

fn checks_table(checks: &[Check]) -> Table {
    let mut table = Table::new(&["CHECK", "RESULT", "DETAILS"]);
    for check in checks {
        let result = if check.valid { "ok" } else { "CORRUPT" };
        table.row([check.what.clone(), result.to_owned(), check.found.clone()]);
    }
    table
}

fn inspection_table(found: &Inspection) -> Table {
    let mut table = Table::fields();
    table.field("cluster", &found.cluster);
    table.field("node", found.node);
    table.field("peer", &found.peer);
    table.field("directory", &found.directory);
    table.field("boot count", found.boot_count);
    let shutdown = found.closed_in_order.map(|closed| if closed { "clean" } else { "crash" });
    table.field("last shutdown", or_dash(shutdown));
    for group in &found.groups {
        let vote = group.term.zip(group.voted_for);
        let vote = or_dash(vote.map(|(term, node)| format!("{node} in term {term}")));
        let text = format!(
            "{} entries up to {}, purged up to {}, committed {}, vote {vote}",
            group.entries,
            or_dash(group.last),
            or_dash(group.purged),
            or_dash(group.committed),
        );
        table.field(&format!("group {}", group.group), text);
    }
    for segment in &found.segments {
        let entries = segment.entries.iter().map(|(group, range)| {
            format!(", {group} {}-{} ({})", range.first, range.last, range.count)
        });
        let text = format!(
            "{}, {} of {} bytes, {} frames{}",
            segment.state,
            segment.used,
            segment.bytes,
            segment.frames,
            entries.collect::<String>(),
        );
        table.field(&format!("segment {}", segment.number), text);
    }
    for snapshot in &found.snapshots {
        let text =
            format!("index {}, term {}, {} bytes", snapshot.index, snapshot.term, snapshot.bytes);
        table.field(&format!("snapshot {}", snapshot.group), text);
    }
    table.field("blobs", found.blobs);
    if let Some(damage) = &found.damage {
        table.note(format!("corrupt: {damage}"));
    }
    table
}
