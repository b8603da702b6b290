//! `quorate storage`: offline work on a stopped node's data directory, or on a backup.

use std::path::Path;

use anyhow::Context as _;
use quorate_node::storage::{
    Check, ImportError, Imported, InspectError, Inspection, MissingBlob, Verification,
    import_blobs, inspect, inspect_backup, verify,
};
use quorate_node::{BackupError, FileDiskError};
use serde::Serialize;

use super::or_dash;
use crate::args::run::{DataDirArgs, ImportBlobsArgs, StorageCommand, VerifyArgs};
use crate::exit::{Exit, fatal};
use crate::output::progress::Progress;
use crate::output::{Output, Table, quote, warn};

/// The missing blobs that are printed as text. JSON output has all of them.
const MISSING_LISTED_MAX: usize = 20;

#[derive(Serialize)]
struct VerifyReport<'a> {
    sound: bool,
    checks: &'a [Check],
    missing_blobs: &'a [MissingBlob],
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
            let found = Verification { checks: found.checks, missing_blobs: found.missing_blobs };
            print_checks(output, &found, path, next)
        }
        StorageCommand::Verify(VerifyArgs { path: dir }) => {
            let found = runtime.block_on(verify(dir)).map_err(|error| inspect_error(error, dir))?;
            let next = if found.missing_blobs.iter().any(|blob| blob.certain) {
                import_command(dir)
            } else {
                format!("quorate storage inspect {}", quote(dir.display()))
            };
            print_checks(output, &found, dir, next)
        }
        StorageCommand::ImportBlobs(ImportBlobsArgs { dir, from }) => {
            let imported = runtime.block_on(import_blobs(dir, from));
            print_imported(output, &imported.map_err(|error| import_error(error, dir))?, dir)
        }
        StorageCommand::Inspect(DataDirArgs { dir }) => {
            let found =
                runtime.block_on(inspect(dir)).map_err(|error| inspect_error(error, dir))?;
            output.item(&found, inspection_table)
        }
    }
}

/// A line for each missing blob, with a record that refers to it.
pub(super) fn missing_lines(missing: &[MissingBlob]) -> Vec<String> {
    let line = |MissingBlob { digest, referrer, certain }: &MissingBlob| {
        let doubt = if *certain { "" } else { ", unless that is only a checksum" };
        format!("missing blob {digest}: {referrer}{doubt}")
    };
    let mut lines: Vec<_> = missing.iter().take(MISSING_LISTED_MAX).map(line).collect();
    if missing.len() > lines.len() {
        lines.push(format!("and {} more; `-o json` lists all", missing.len() - lines.len()));
    }
    lines
}

pub(super) fn import_command(dir: &Path) -> String {
    format!("quorate storage import-blobs {} --from OTHER_DIR_OR_BACKUP", quote(dir.display()))
}

fn print_imported(output: Output, imported: &Imported, dir: &Path) -> anyhow::Result<()> {
    for file in &imported.damaged {
        warn(format!("skipped {}: it is unreadable or corrupt", file.display()));
    }
    output.item(imported, |imported| {
        let mut table = Table::fields();
        table.field("blobs", imported.blobs);
        table.field("bytes", imported.bytes);
        table.note(format!("then: quorate storage verify {}", quote(dir.display())));
        table
    })
}

fn import_error(error: ImportError, dir: &Path) -> anyhow::Error {
    let message = quorate_types::text::error_chain(&error);
    let (exit, next) = match error {
        ImportError::Target(error) => return inspect_error(error, dir),
        ImportError::Source { .. } => {
            (Exit::NotFound, "pass --from a backup, or a directory that has the folder `blobs`")
        }
        ImportError::Backup { source, .. } => backup_advice(&source),
        ImportError::Write(_) => {
            (Exit::Failed, "check the disk's space, and run the command again")
        }
    };
    fatal(exit, message, next)
}

fn print_checks(
    output: Output,
    Verification { checks, missing_blobs }: &Verification,
    path: &Path,
    next: String,
) -> anyhow::Result<()> {
    let failed = checks.iter().filter(|check| !check.valid).count();
    let report = VerifyReport { sound: failed == 0, checks, missing_blobs };
    output.list(&report, checks, |checks| {
        let mut table = checks_table(checks);
        missing_lines(missing_blobs).into_iter().for_each(|line| table.note(line));
        table
    })?;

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
