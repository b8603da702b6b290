//! Serves a worker's source and packages, for an interpreter that imports no file system.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use percent_encoding::percent_decode_str;
use quorate_types::http_egress::{EgressError, EgressErrorKind, EgressResponse};
use quorate_types::service::{BorrowedFuture, Source};

use super::response;
use crate::agent::source_worker::layers::WorkerSource;
use crate::files::Unpacked;
use crate::files::archive::Tree;

/// The most of a package's file that one response holds in the node's memory.
const PART_BYTES: u64 = 256 << 10;

pub(super) struct WorkerFiles {
    archive: Bytes,
    packages: Option<Arc<Unpacked>>,
    /// The library of release 0.1.0 sends paths without percent-encoding.
    encodes_paths: bool,
}

impl WorkerFiles {
    pub(super) fn of(source: &WorkerSource) -> Self {
        Self {
            archive: source.archive.clone(),
            packages: source.layers.packages.clone(),
            encodes_paths: source.imports_core,
        }
    }

    /// Answers `files/PATH` or `packages/PATH`. Returns `None` if there is no such file.
    pub(super) async fn get(&self, route: &str) -> Result<Option<EgressResponse>, EgressError> {
        let Some((folder, path)) = route.split_once('/') else { return Ok(None) };
        let path = if self.encodes_paths {
            PathBuf::from(&*percent_decode_str(path).decode_utf8_lossy())
        } else {
            PathBuf::from(path)
        };

        match (folder, &self.packages) {
            ("files", _) => {
                let content = Tree::read(&self.archive).ok().and_then(|tree| tree.file(&path));
                Ok(content.map(|it| response(StatusCode::OK, self.archive.slice_ref(it))))
            }
            ("packages", Some(packages)) => {
                let packages = Arc::clone(packages);
                let mut body = FileBody { packages, path, offset: 0, unsent: None };
                let Some(first) = body.read_part().await? else { return Ok(None) };

                body.unsent = Some(first);
                let status = StatusCode::OK.as_u16();
                Ok(Some(EgressResponse { status, headers: Vec::new(), body: Box::new(body) }))
            }
            _ => Ok(None),
        }
    }
}

/// A package's file. It is opened for each part, so an unread response holds no descriptor.
struct FileBody {
    packages: Arc<Unpacked>,
    path: PathBuf,
    offset: u64,
    unsent: Option<Bytes>,
}

impl FileBody {
    async fn read_part(&mut self) -> Result<Option<Bytes>, EgressError> {
        let packages = Arc::clone(&self.packages);
        let path = self.path.clone();
        let offset = self.offset;
        let read = tokio::task::spawn_blocking(move || packages.read(&path, offset, PART_BYTES));

        let part = read.await.map_err(io::Error::from).flatten();
        let part = part.map_err(|error| {
            EgressErrorKind::Cut.because(format!("the node cannot read the file: {error}"))
        })?;
        self.offset += part.as_ref().map_or(0, |part| part.len() as u64);
        Ok(part.map(Bytes::from))
    }
}

impl Source<Result<Bytes, EgressError>> for FileBody {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Bytes, EgressError>>> {
        Box::pin(async move {
            let part = match self.unsent.take() {
                Some(part) => Ok(Some(part)),
                // Only the last part is short.
                None if self.offset.is_multiple_of(PART_BYTES) => self.read_part().await,
                None => Ok(None),
            };
            part.map(|part| part.filter(|part| !part.is_empty())).transpose()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_types::Digest;

    use super::*;
    use crate::files::{FileError, FileStore, archive, packages};

    async fn get(files: &WorkerFiles, route: &str) -> Option<Vec<u8>> {
        let mut response = files.get(route).await.unwrap()?;
        let mut content = Vec::new();
        while let Some(part) = response.body.next().await {
            content.extend(part.unwrap());
        }
        Some(content)
    }

    #[tokio::test]
    async fn files_are_served_whole_and_only_from_their_folder() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("folder");
        let part = usize::try_from(PART_BYTES).unwrap();
        let contents = [0, 1, part, 2 * part + 1].map(|length| {
            let content: Vec<u8> = (0..251).cycle().take(length).collect();
            fs::create_dir_all(folder.join("lib")).unwrap();
            fs::write(folder.join(format!("lib/of {length}")), &content).unwrap();
            content
        });
        fs::write(dir.path().join("secret"), "of the node").unwrap();

        let store = FileStore::new(dir.path().join("files"), 16 << 20);
        let blob = packages::pack(&folder).unwrap();
        let unpacked = store.packages(Digest::of(&blob), || Ok::<_, FileError>(&blob)).unwrap();
        let archive = archive::pack(&folder).unwrap().into();
        let files = WorkerFiles { archive, packages: Some(unpacked), encodes_paths: true };

        for folder in ["files", "packages"] {
            for content in &contents {
                let route = format!("{folder}/lib/of%20{}", content.len());
                assert_eq!(get(&files, &route).await.as_ref(), Some(content), "{route}");
            }
            for path in ["", "lib", "absent", "../../secret", "%2E%2E/%2E%2E/secret", "%00"] {
                assert_eq!(get(&files, &format!("{folder}/{path}")).await, None, "{path}");
            }
        }
    }
}
