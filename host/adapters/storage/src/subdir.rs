//! A `Disk` adapter that is rooted at a subdirectory of another disk.

use std::io;

use quorate_types::{Disk, OpenMode};

#[derive(Clone)]
pub(crate) struct Subdir<D> {
    disk: D,
    folder: &'static str,
}

impl<D> Subdir<D> {
    pub(crate) const fn new(disk: D, folder: &'static str) -> Self {
        Self { disk, folder }
    }

    fn at(&self, path: &str) -> String {
        if path.is_empty() { self.folder.to_owned() } else { format!("{}/{path}", self.folder) }
    }
}

impl<D: Disk> Disk for Subdir<D> {
    type File = D::File;

    async fn open(&self, path: &str, how: OpenMode) -> io::Result<D::File> {
        self.disk.open(&self.at(path), how).await
    }

    async fn space(&self) -> io::Result<Option<[u64; 2]>> {
        self.disk.space().await
    }

    async fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.disk.list(&self.at(dir)).await
    }

    async fn create_dir(&self, dir: &str) -> io::Result<()> {
        self.disk.create_dir(&self.at(dir)).await
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(&self.at(from), &self.at(to)).await
    }

    async fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(&self.at(path)).await
    }

    async fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.disk.sync_dir(&self.at(dir)).await
    }
}
