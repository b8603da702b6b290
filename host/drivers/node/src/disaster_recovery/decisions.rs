//! Carries the council's decisions into a new generation. The replica resumes from them at its start.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use bytes::Bytes;
use quorate_bft::Members;
use quorate_bft_runtime::{ArchiveWriter, is_first_decision_of};

use crate::config::NodeConfig;
use crate::council::{GENESIS, read_genesis};
use crate::disk::{DIR_MODE, FileDisk, sync_folder};

pub(super) const DECISIONS_DIR: &str = "decisions";

/// Writes a backup's decisions, unless they are those of another council than the node's.
pub(super) enum DecisionImport {
    /// No decision has come yet. A node without a genesis keeps any.
    Unstarted(Option<Members>),
    Writing(ArchiveWriter<FileDisk>),
    OtherCouncil,
}

impl DecisionImport {
    pub(super) fn new(config: &NodeConfig) -> Self {
        let genesis =
            config.council.as_ref().and_then(|it| read_genesis(&it.dir.join(GENESIS)).ok());
        Self::Unstarted(genesis.map(|(_genesis, members)| members))
    }

    pub(super) async fn add(&mut self, disk: &FileDisk, decision: &Bytes) -> io::Result<()> {
        if let Self::Unstarted(genesis) = self {
            *self = if genesis.as_ref().is_none_or(|it| is_first_decision_of(it, decision)) {
                Self::Writing(ArchiveWriter::create(disk.clone()).await?)
            } else {
                Self::OtherCouncil
            };
        }

        match self {
            Self::Writing(writer) => writer.append(decision).await,
            Self::Unstarted(_) | Self::OtherCouncil => Ok(()),
        }
    }

    pub(super) const fn is_of_other_council(&self) -> bool {
        matches!(self, Self::OtherCouncil)
    }

    pub(super) async fn finish(self) -> io::Result<()> {
        match self {
            Self::Writing(writer) => writer.finish().await,
            Self::Unstarted(_) | Self::OtherCouncil => Ok(()),
        }
    }
}

/// Gives the directory `to` the decisions of the directory `from`, if it has any.
pub(super) fn keep_decisions(from: &Path, to: &Path) -> io::Result<()> {
    let from = from.join(DECISIONS_DIR);
    let to = to.join(DECISIONS_DIR);
    let entries = match fs::read_dir(&from) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let number = |entry: &fs::DirEntry| entry.file_name().to_str()?.parse::<u64>().ok();
    let newest = entries.iter().filter_map(number).max();

    DirBuilder::new().mode(DIR_MODE).create(&to)?;
    for entry in entries.iter().filter(|entry| entry.path().is_file()) {
        let target = to.join(entry.file_name());
        // A full file gets no further heights, so both directories can share it.
        let is_full = number(entry).is_some_and(|number| Some(number) != newest);
        if !is_full || fs::hard_link(entry.path(), &target).is_err() {
            fs::copy(entry.path(), &target)?;
        }
        File::open(&target)?.sync_all()?;
    }
    sync_folder(&to)
}
