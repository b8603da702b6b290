//! Finds the interpreter and the packages of a worker from source. All versions and deployments
//! with the same layer share it, so an edit fetches, parses and unpacks nothing.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use quorate_types::layers::Layers;
use quorate_types::{Digest, RequestError};
use tokio::sync::OnceCell;

use crate::compile::code::Code;
use crate::error::AdmitError;
use crate::files::{FileError, FileStore, Unpacked};
use crate::inspect::ComponentInfo;
use crate::source::{Bundle, Description, Source};

/// A node's access to the layers that manifests name.
#[derive(Clone, Copy)]
pub struct LayerStore<'a> {
    /// Reads a blob of the cluster, and verifies its digest. Blocks.
    pub fetch: &'a dyn Fn(Digest) -> Result<Bytes, RequestError>,
    /// The place for unpacked packages.
    pub files: &'a Arc<FileStore>,
}

/// A compiled interpreter.
pub(crate) struct Interpreter {
    pub(in crate::agent) outline: ComponentInfo,
    pub(in crate::agent) code: Code,
}

/// A worker's layers, which stay ready on this node while anything holds them.
#[derive(Clone)]
pub struct LoadedLayers {
    pub(in crate::agent) _interpreter: Arc<Interpreter>,
    pub(in crate::agent) packages: Option<Arc<Unpacked>>,
}

/// The source of a worker, whose interpreter is the component.
pub(in crate::agent) struct WorkerSource {
    pub(in crate::agent) description: Description,
    pub(in crate::agent) archive: Bytes,
    pub(in crate::agent) layers: LoadedLayers,
    /// False for release 0.1.0, whose library runs its jobs itself.
    pub(in crate::agent) imports_core: bool,
    /// The files on this node's disk, from the first instance on.
    pub(in crate::agent) unpacked: OnceCell<Arc<Unpacked>>,
}

/// A worker from source in any of its stored forms.
pub(crate) struct StoredWorker<'a> {
    /// The digest of the blob, which identifies the version.
    pub(in crate::agent) digest: Digest,
    pub(in crate::agent) source: Source<'a>,
    pub(crate) layers: Layers,
    /// The layers that the blob itself contains.
    interpreter: Option<&'a [u8]>,
    packages: Option<&'a [u8]>,
    /// Absent outside a node.
    store: Option<LayerStore<'a>>,
}

impl<'a> StoredWorker<'a> {
    /// Returns `None` for a component without source.
    pub(crate) fn read(
        blob: &'a [u8],
        store: Option<LayerStore<'a>>,
    ) -> Result<Option<Self>, AdmitError> {
        let bundle = Bundle::read(blob)?;
        let manifest = bundle.map_or(blob, |bundle| bundle.manifest);
        let Some(source) = Source::of_manifest(manifest)? else { return Ok(None) };

        let (layers, interpreter) = match Layers::of(manifest) {
            Some(layers) => (layers, bundle.map(|bundle| bundle.interpreter)),
            // Release 0.1.0 stored the interpreter, with the packages in it, before the source.
            None => {
                let layers = Layers { interpreter: Digest::of(source.interpreter), packages: None };
                (layers, Some(source.interpreter))
            }
        };
        let packages = bundle.and_then(|bundle| bundle.packages);
        Ok(Some(Self { digest: Digest::of(blob), source, layers, interpreter, packages, store }))
    }

    /// Returns the component of the interpreter. Blocks.
    pub(crate) fn interpreter(&self) -> Result<Cow<'a, [u8]>, AdmitError> {
        self.content(self.layers.interpreter, self.interpreter)
    }

    /// Unpacks the packages, unless another version has. Blocks.
    pub(in crate::agent) fn packages(&self) -> Result<Option<Arc<Unpacked>>, AdmitError> {
        let Some(digest) = self.layers.packages else { return Ok(None) };
        let files = match self.store {
            Some(store) => Arc::clone(store.files),
            None => FileStore::temporary().map_err(FileError::Io)?,
        };
        files.packages(digest, || self.content(digest, self.packages)).map(Some)
    }

    fn content(
        &self,
        digest: Digest,
        embedded: Option<&'a [u8]>,
    ) -> Result<Cow<'a, [u8]>, AdmitError> {
        if let Some(content) = embedded {
            return Ok(Cow::Borrowed(content));
        }

        let absent = |reason| AdmitError::LayerAbsent { digest, reason };
        let store = self.store.ok_or_else(|| absent("this file is only a manifest".to_owned()))?;
        let content = (store.fetch)(digest).map_err(|error| absent(error.to_string()))?;
        Ok(Cow::Owned(content.into()))
    }
}
