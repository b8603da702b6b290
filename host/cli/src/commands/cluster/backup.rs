//! `quorate cluster backup`: downloads a backup, verifies it, and records it in the cluster. A file
//! is published atomically.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate_client::ClientError;
use quorate_node::storage::{BackupReport, Check, inspect_backup, inspect_backup_stream};
use quorate_node::{BackupError, sync_name};
use quorate_types::NodeId;

use crate::args::cluster::BackupArgs;
use crate::commands::Session;
use crate::commands::storage::missing_lines;
use crate::exit::{Exit, fatal, with_details};
use crate::output::progress::Progress;
use crate::output::{self, Table, comma_list, notice, warn};

impl Session<'_> {
    pub(crate) async fn backup(&self, args: &BackupArgs) -> anyhow::Result<()> {
        assert_eq!(args.stdout, args.file.is_none(), "clap requires exactly one destination");
        let blobs = !args.without_blobs;
        let contents = match &args.file {
            Some(file) => self.backup_to_file(file, blobs).await?,
            None => self.backup_to_stdout(blobs).await?,
        };

        if let Some(check) = contents.checks.iter().find(|check| !check.valid) {
            return Err(self.explain_missing_blobs(args.file.as_deref(), &contents, check).await);
        }
        if blobs {
            self.record_backup(&contents).await;
        }
        Ok(())
    }

    async fn backup_to_file(&self, file: &Path, blobs: bool) -> anyhow::Result<BackupReport> {
        if file.exists() {
            let message = format!("{} already exists and will not be overwritten", file.display());
            let next = "choose another file name, or move the existing file";
            return Err(fatal(Exit::Conflict, message, next));
        }
        let part = PartialFile::create(file)?;
        let progress = Progress::bytes("downloading the backup", None);
        let mut stream = self.client.backup(blobs).await?;
        let interrupted = "the node stopped sending the backup, so no file was written";
        while let Some(chunk) = stream.next().await.context(interrupted)? {
            (&part.handle).write_all(&chunk).with_context(|| part.failed("write"))?;
            progress.advance(chunk.len() as u64);
        }
        progress.describe("verifying the backup");
        part.handle.sync_all().with_context(|| part.failed("sync"))?;
        // Verify the copy on disk before giving it its final name.
        let contents = self.check_restorable(inspect_backup(&part.path))?;
        part.persist(file)?;
        drop(progress);

        self.output.item(&contents, |contents| backup_table(file, contents))?;
        Ok(contents)
    }

    /// Needs no disk space: another thread verifies the bytes as they pass.
    async fn backup_to_stdout(&self, blobs: bool) -> anyhow::Result<BackupReport> {
        if output::is_terminal() {
            let message = "a backup is binary, and standard output is a terminal";
            return Err(fatal(Exit::Usage, message, "redirect the output, or pass a file name"));
        }

        let mut stdout = output::raw_file()?;
        let (mut copy, mut to_verifier) = io::pipe()?;
        let verifier = tokio::task::spawn_blocking(move || inspect_backup_stream(&mut copy));

        let progress = Progress::bytes("downloading the backup", None);
        let mut stream = self.client.backup(blobs).await?;
        let interrupted = "the node stopped sending the backup, so the output is incomplete";
        let unwritable = "cannot write the backup to standard output";
        while let Some(chunk) = stream.next().await.context(interrupted)? {
            if to_verifier.write_all(&chunk).is_err() {
                // The verifier has found damage, which its result describes.
                break;
            }
            stdout.write_all(&chunk).context(unwritable)?;
            progress.advance(chunk.len() as u64);
        }
        drop(to_verifier);

        let contents = self.check_restorable(verifier.await?)?;
        if stdout.metadata().is_ok_and(|metadata| metadata.is_file()) {
            stdout.sync_all().context(unwritable)?;
        }
        drop(progress);

        notice(&format!("note: wrote backup {}; blobs: {}", contents.digest, contents.blobs));
        Ok(contents)
    }

    fn check_restorable(
        &self,
        inspected: Result<BackupReport, BackupError>,
    ) -> anyhow::Result<BackupReport> {
        let contents = inspected.with_context(|| {
            format!("the backup received from {:?} is incomplete or corrupt", self.client)
        })?;
        if let Some(check) = contents.fatal_check() {
            let message = format!("{} in the backup is corrupt: {}", check.what, check.found);
            return Err(fatal(Exit::CheckFailed, message, "quorate cluster status"));
        }
        Ok(contents)
    }

    /// A failure is only a warning, because the backup itself is good.
    async fn record_backup(&self, contents: &BackupReport) {
        if let Err(error) = self.client.record_backup(contents.head.taken).await {
            warn(format!("the backup is complete, but the cluster has not recorded it: {error}"));
        }
    }

    /// The file records which blobs are absent, but not why.
    async fn explain_missing_blobs(
        &self,
        file: Option<&Path>,
        contents: &BackupReport,
        check: &Check,
    ) -> anyhow::Error {
        let silent = self.silent_servers().await.unwrap_or_default();
        let place = file.map_or("the output".into(), Path::to_string_lossy);
        let mut message = format!("{}. The rest is saved in {place}", check.found);
        let mut next = "quorate doctor".to_owned();
        if !silent.is_empty() {
            let silent = comma_list(&silent);
            message += &format!(". Servers that are down may have them: {silent}");
            next = format!("start {silent}, and take another backup");
        }

        // Without blobs, the list would be of everything that was left out on purpose.
        let listed = if contents.head.blobs { &contents.missing_blobs[..] } else { &[] };
        with_details(fatal(Exit::CheckFailed, message, next), missing_lines(listed))
    }

    async fn silent_servers(&self) -> Result<Vec<NodeId>, ClientError> {
        let members = self.client.member_details().await?;
        let answered = self.client.cluster().await?;
        let servers = members.iter().filter(|it| it.role.is_server()).map(|it| it.member.node);
        Ok(servers.filter(|server| answered.iter().all(|view| view.node != *server)).collect())
    }
}

pub(crate) fn backup_table(file: &Path, contents: &BackupReport) -> Table {
    let mut table = Table::fields();
    table.field("file", file.display());
    table.field("cluster", &contents.head.cluster);
    table.field("generation", contents.head.generation);
    table.field("shards", contents.head.shards);
    table.field("feature level", contents.head.feature_level);
    for group in &contents.groups {
        let (index, term, bytes) = (group.index, group.term, group.bytes);
        let digest = group.digest.short();
        let text = format!("index {index}, term {term}, {bytes} bytes, state digest {digest}");
        table.field(&format!("group {}", group.group), text);
    }
    let omitted = if contents.head.blobs { "" } else { " (omitted)" };
    table.field("blobs", format!("{}{omitted}", contents.blobs));
    if let Some(height) = contents.head.council_height {
        table.field("decisions", format!("up to height {height}"));
    }
    table.field("digest", contents.digest);
    table
}

/// A partial backup file, which is removed on drop unless it was persisted.
struct PartialFile {
    path: PathBuf,
    handle: File,
    persisted: bool,
}

impl PartialFile {
    fn create(file: &Path) -> anyhow::Result<Self> {
        let mut name = file.file_name().context("a backup needs a file name")?.to_owned();
        name.push(format!(".{}.part", std::process::id()));
        let path = file.with_file_name(name);
        // Mode 0600, because a backup contains user data.
        let mut options = OpenOptions::new();
        let handle = options.write(true).create_new(true).mode(0o600).open(&path);
        let handle = handle.with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self { path, handle, persisted: false })
    }

    fn failed(&self, operation: &str) -> String {
        format!("cannot {operation} {}", self.path.display())
    }

    /// Durably gives the file its final name. A hard link never overwrites a file made meanwhile.
    fn persist(mut self, file: &Path) -> anyhow::Result<()> {
        std::fs::hard_link(&self.path, file)
            .with_context(|| format!("cannot create {}", file.display()))?;
        std::fs::remove_file(&self.path).with_context(|| self.failed("remove"))?;
        self.persisted = true;
        sync_name(file).with_context(|| format!("cannot sync the directory of {}", file.display()))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.persisted
            && let Err(error) = std::fs::remove_file(&self.path)
        {
            tracing::warn!(%error, file = %self.path.display(), "cannot remove partial backup");
        }
    }
}
