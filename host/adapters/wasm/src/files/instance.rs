//! The directories that an agent's instances see.
//!
//! A read-only mount is the node's one copy. An instance's scratch directory holds its `/tmp` as
//! `tmp`, and its copy of each writable mount under that mount's index.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::Digest;
use quorate_types::deployment::{DeploymentSpec, TMP_PATH};
use tokio::sync::OnceCell;
use walkdir::WalkDir;
use wasmtime::component::ResourceTable;
use wasmtime_wasi::filesystem::Descriptor;
use wasmtime_wasi::{FsPerms, WasiCtxBuilder};

use super::quota::{Quota, SharedQuota, TOLERANCE_BYTES};
use super::store::{Directory, FileError, FileStore, Unpacked, Usage};
use crate::memory::budget::{Reservation, Share};

const TMP_BYTES_DEFAULT: u64 = 64 << 20;
const TMP_DIR: &str = "tmp";
/// The path at which a worker from source sees its files.
pub(crate) const SOURCE_PATH: &str = "/app";
/// The path at which it sees its packages.
pub(crate) const PACKAGES_PATH: &str = "/quorate";

/// Files and directories that an attempt may have open, as macOS allows a process by default.
const OPEN_MAX: usize = 256;

struct Mounted {
    path: String,
    content: Arc<Unpacked>,
    is_writable: bool,
}

/// The files of one agent on this node.
pub struct AgentFiles {
    store: Arc<FileStore>,
    mounts: Vec<Mounted>,
    tmp_bytes: u64,
    /// The instances' parts of the node's budgets.
    space: Arc<Share>,
    descriptors: Arc<Share>,
    /// The instances' `/` with only the mount points, for programs that list a path's ancestors.
    root: OnceCell<Directory>,
    /// Scratch directories that their instances have left empty, at most one per concurrent
    /// instance. Reusing them spares a program without files all writes to the disk.
    untouched: Mutex<Vec<SharedQuota>>,
}

impl AgentFiles {
    /// Combines a deployment's settings with its mounts, all of which `unpacked` must have.
    pub fn new(
        store: &Arc<FileStore>,
        spec: &DeploymentSpec,
        unpacked: &BTreeMap<Digest, Arc<Unpacked>>,
    ) -> Self {
        let mounts = spec.mounts.iter().map(|(path, mount)| Mounted {
            path: path.clone(),
            content: Arc::clone(&unpacked[&mount.digest]),
            is_writable: mount.writable,
        });
        let mounts: Vec<Mounted> = mounts.collect();

        let tmp_bytes = spec.tmp_bytes.unwrap_or(TMP_BYTES_DEFAULT);
        let copies = mounts.iter().filter(|it| it.is_writable).map(|it| it.content.usage.bytes);
        let instance_bytes = tmp_bytes.saturating_add(copies.sum::<u64>() + TOLERANCE_BYTES);

        Self {
            store: Arc::clone(store),
            mounts,
            tmp_bytes,
            space: Share::new(usize::try_from(instance_bytes).unwrap_or(usize::MAX)),
            descriptors: Share::new(OPEN_MAX),
            root: OnceCell::new(),
            untouched: Mutex::default(),
        }
    }

    pub(crate) fn has_mounts(&self) -> bool {
        !self.mounts.is_empty()
    }

    fn has_copies(&self) -> bool {
        self.mounts.iter().any(|mount| mount.is_writable)
    }

    fn has_tmp(&self) -> bool {
        self.tmp_bytes > 0 && self.mounts.iter().all(|mount| mount.path != TMP_PATH)
    }

    fn needs_root(&self) -> bool {
        self.has_mounts() && self.mounts.iter().all(|mount| mount.path != "/")
    }

    /// The most directories that an instance starts with.
    fn preopen_count(&self) -> usize {
        self.mounts.len() + usize::from(self.has_tmp()) + usize::from(self.needs_root())
    }

    /// Unpacks a worker's source, unless another deployment has.
    pub(crate) async fn unpack(&self, archive: Bytes) -> Result<Arc<Unpacked>, FileError> {
        let store = Arc::clone(&self.store);
        let digest = Digest::of(&archive);
        let unpack = move || store.find(digest).map_or_else(|| store.unpack(digest, &archive), Ok);
        tokio::task::spawn_blocking(unpack).await.map_err(io::Error::from)?
    }

    /// Prepares the directories of a new instance. `code` has a worker's own folders, by path.
    pub(crate) async fn open(
        self: &Arc<Self>,
        may_write: bool,
        code: Vec<(&'static str, Arc<Unpacked>)>,
    ) -> Result<InstanceFiles, FileError> {
        let mut files = InstanceFiles {
            agent: Arc::clone(self),
            code,
            open_max: OPEN_MAX,
            quota: None,
            open: Vec::new(),
            descriptors: self.store.descriptors(&self.descriptors),
        };
        if !files.descriptors.resize(files.preopen_count()) {
            return Err(FileError::NoDescriptors);
        }

        if self.needs_root() {
            self.root.get_or_try_init(|| self.blocking(Self::create_root)).await?;
        }
        if may_write && (self.has_tmp() || self.has_copies()) {
            files.quota = self.untouched.lock().pop();
            if files.quota.is_none() {
                files.quota =
                    Some(Arc::new(Mutex::new(self.blocking(Self::create_scratch).await?)));
            }
        }
        Ok(files)
    }

    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        create: fn(&Self) -> Result<T, FileError>,
    ) -> Result<T, FileError> {
        let agent = Arc::clone(self);
        tokio::task::spawn_blocking(move || create(&agent)).await.map_err(io::Error::from)?
    }

    fn create_root(&self) -> Result<Directory, FileError> {
        let root = self.store.create_directory()?;
        let paths = self.mounts.iter().map(|mount| mount.path.as_str());
        for path in paths.chain(self.has_tmp().then_some(TMP_PATH)) {
            assert!(!path.split('/').any(|name| name == ".."), "a mount's path has been checked");
            fs::create_dir_all(root.path().join(path.trim_start_matches('/')))?;
        }
        Ok(root)
    }

    fn create_scratch(&self) -> Result<Quota, FileError> {
        let mut dir = self.store.create_directory()?;
        dir.count_in(&self.space);
        fs::create_dir(dir.path().join(TMP_DIR))?;

        let mut usage = Usage::default();
        for (index, mount) in self.mounts.iter().enumerate().filter(|(_, it)| it.is_writable) {
            dir.reserve(usage.bytes, mount.content.usage.bytes)?;
            copy(mount.content.dir.path(), &dir.path().join(index.to_string()))?;
            usage = usage.plus(mount.content.usage);
        }
        Ok(Quota::new(dir, usage, self.tmp_bytes))
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    for entry in WalkDir::new(from) {
        let entry = entry?;
        let target = to.join(entry.path().strip_prefix(from).map_err(io::Error::other)?);
        if entry.file_type().is_dir() {
            fs::create_dir(target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// The files of one instance.
pub(crate) struct InstanceFiles {
    agent: Arc<AgentFiles>,
    /// A worker's source and packages, with their paths in the guest.
    code: Vec<(&'static str, Arc<Unpacked>)>,
    open_max: usize,
    /// `None` if the instance can write nowhere.
    quota: Option<SharedQuota>,
    /// A stream keeps its file open after the descriptor is gone.
    open: Vec<Weak<File>>,
    descriptors: Reservation,
}

impl InstanceFiles {
    fn preopen_count(&self) -> usize {
        self.agent.preopen_count() + self.code.len()
    }

    /// Gives the instance the space, the entries and the open files of this many attempts. A lower
    /// limit removes nothing, and only refuses further growth.
    pub(crate) fn scale_to(&mut self, attempts: usize) {
        let attempts = attempts.max(1);
        self.open_max = OPEN_MAX.saturating_mul(attempts);
        if let Some(quota) = &self.quota {
            quota.lock().attempts = attempts as u64;
        }
    }

    /// Adds the mounts, `/tmp` and `/`. Go takes the first directory as its working directory.
    pub(crate) fn preopen(&self, context: &mut WasiCtxBuilder) -> wasmtime::Result<()> {
        let scratch: Option<PathBuf> = self.quota.as_ref().map(|it| it.lock().dir().path().into());

        for (index, Mounted { path, content, is_writable }) in self.agent.mounts.iter().enumerate()
        {
            match scratch.as_ref().filter(|_dir| *is_writable) {
                Some(dir) => {
                    context.preopened_dir(dir.join(index.to_string()), path, FsPerms::ReadWrite)
                }
                None => context.preopened_dir(content.dir.path(), path, FsPerms::ReadOnly),
            }?;
        }

        // An import makes thousands of small reads of files that the node has just unpacked. Handing
        // each to another thread would take longer than the read.
        context.allow_blocking_current_thread(true);
        for (path, content) in &self.code {
            context.preopened_dir(content.dir.path(), path, FsPerms::ReadOnly)?;
        }
        context.allow_blocking_current_thread(false);

        if let Some(dir) = scratch.filter(|_dir| self.agent.has_tmp()) {
            context.preopened_dir(dir.join(TMP_DIR), TMP_PATH, FsPerms::ReadWrite)?;
        }
        if let Some(root) = self.agent.root.get() {
            context.preopened_dir(root.path(), "/", FsPerms::ReadOnly)?;
        }
        Ok(())
    }

    pub(crate) const fn quota(&self) -> Option<&SharedQuota> {
        self.quota.as_ref()
    }

    /// Reserves a descriptor for a file that is about to be opened.
    pub(crate) fn admit_open(&mut self) -> Result<(), FileError> {
        self.open.retain(|file| file.strong_count() > 0);
        if self.open.len() >= self.open_max {
            return Err(FileError::TooManyOpen(self.open_max));
        }

        let held = self.open.len().max(self.preopen_count());
        if self.descriptors.resize(held + 1) { Ok(()) } else { Err(FileError::NoDescriptors) }
    }

    /// Returns what a work item has reserved and no longer uses. False if it has left so much behind
    /// that the instance should be replaced.
    pub(crate) fn settle(&mut self) -> bool {
        self.open.retain(|file| file.strong_count() > 0);
        self.open.len() <= OPEN_MAX / 4
            && self.descriptors.resize(self.open.len().max(self.preopen_count()))
            && self.quota.as_ref().is_none_or(|quota| quota.lock().settle())
    }

    /// Notes the files that are new in the instance's table of resources.
    pub(crate) fn note_opened(&mut self, table: &mut ResourceTable) {
        for descriptor in table.iter_mut().filter_map(|resource| resource.downcast_ref()) {
            let file = match descriptor {
                Descriptor::File(file) => &file.file,
                Descriptor::Dir(dir) => &dir.dir,
            };
            // Only this list makes weak references.
            if Arc::weak_count(file) == 0 {
                self.open.push(Arc::downgrade(file));
            }
        }

        if let Some(quota) = &self.quota {
            quota.lock().open_files.clone_from(&self.open);
        }
    }
}

impl Drop for InstanceFiles {
    fn drop(&mut self) {
        self.scale_to(1);

        // A copy may have lost files, which is not charged.
        let is_reusable =
            |quota: &SharedQuota| !self.agent.has_copies() && !quota.lock().is_touched();
        if let Some(quota) = self.quota.take().filter(is_reusable) {
            self.agent.untouched.lock().push(quota);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::quota::Growth;

    /// Starts an instance that is about to write 900 KiB, which reserves its whole quota.
    async fn writer(agent: &Arc<AgentFiles>) -> Result<InstanceFiles, FileError> {
        let files = agent.open(true, Vec::new()).await?;
        files.quota().expect("a /tmp").lock().charge(Growth::Bytes(900 << 10))?;
        Ok(files)
    }

    #[tokio::test]
    async fn busy_instances_of_one_agent_leave_space_for_another() {
        let root = tempfile::tempdir().expect("a folder");
        let store = FileStore::new(root.path().join("files"), 16 << 20);
        let mut spec = DeploymentSpec::default();
        spec.tmp_bytes = Some(1 << 20);
        let agent = || Arc::new(AgentFiles::new(&store, &spec, &BTreeMap::new()));

        let busy = agent();
        let mut instances = Vec::new();
        for _instance in 0..13 {
            instances.push(writer(&busy).await.expect("within seven eighths"));
        }

        assert!(matches!(writer(&busy).await, Err(FileError::NodeFull)));
        assert!(writer(&agent()).await.is_ok());
    }
}
