//! Unpacks the projects that this binary embeds into the user's cache, where they are built.

use std::fmt::Debug;
use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::Context as _;
use quorate_types::Digest;

use super::build::write;
use super::tools::cache;

include!(concat!(env!("OUT_DIR"), "/embedded_files.rs"));

const WORKING: &str = include_str!("../../../../wit/agent/working.wit");
const TYPES: &str = include_str!("../../../../wit/common/types.wit");

/// Exists once the project's files do.
const WRITTEN: &str = ".written";

/// A project's folder, which no other command enters until this is dropped.
pub(super) struct Folder {
    pub(super) dir: PathBuf,
    /// Identifies the project's files and tools, so each release has its own folder.
    pub(super) key: String,
    _lock: File,
}

impl Folder {
    /// Locks the folder `PREFIX-KEY` in the cache, whose key is the digest of `inputs`.
    pub(super) fn lock(prefix: &str, inputs: &impl Debug) -> anyhow::Result<Self> {
        let key = Digest::of(format!("{inputs:?}").as_bytes()).short();
        let dir = cache()?.join(format!("{prefix}-{key}"));

        let locked = fs::create_dir_all(&dir).and_then(|()| {
            let file = File::create(dir.join(".lock"))?;
            file.lock()?;
            Ok(file)
        });
        let lock = locked.with_context(|| format!("cannot lock {}", dir.display()))?;
        Ok(Self { dir, key, _lock: lock })
    }

    /// Writes the files and calls `finish`, unless an earlier command has done both.
    pub(super) fn fill(
        &self,
        files: &[(&str, String)],
        finish: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if self.dir.join(WRITTEN).exists() {
            return Ok(());
        }

        files.iter().try_for_each(|(path, text)| write(&self.dir.join(path), text))?;
        finish()?;
        write(&self.dir.join(WRITTEN), "")
    }
}

/// The files of an agent's project: its own, and the interface `working` with this world.
pub(super) fn agent_files(
    world: &str,
    own: &[(&'static str, &str)],
) -> Vec<(&'static str, String)> {
    let interface = WORKING.split("world agent").next().unwrap_or(WORKING);
    let mut files = vec![
        ("wit/working.wit", format!("{interface}{world}")),
        ("wit/deps/common/types.wit", TYPES.to_owned()),
    ];
    files.extend(own.iter().map(|(path, text)| (*path, (*text).to_owned())));
    files
}
