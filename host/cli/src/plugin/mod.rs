//! Plugin projects on disk: their templates, manifest and build tools. Needs no cluster.

pub(crate) mod build;
mod embedded;
pub(crate) mod parts;
pub(crate) mod project;
pub(crate) mod runner;
pub(crate) mod source;
mod templates;
mod tools;

use std::path::{Path, PathBuf};

use memchr::memmem;
use parts::Parts;
use project::Project;
use quorate_node::source::Bundle;
use quorate_types::layers::Layers;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::plugin::Version;

use crate::output::{quote, warn};

/// A worker's three blobs, and the headers of their sections.
const BUNDLE_BYTES_MAX: u64 = 3 * BLOB_BYTES_MAX + 1024;

const CORE_MODULE_HEADER: &[u8] = b"\0asm\x01\0\0\0";
/// Go's linker keeps this function only if the program can dial. Its name is in the table for stack
/// traces, which stripping does not remove.
const GO_FAKE_DIAL: &[u8] = b"net.fakeConnect";

#[derive(Clone, Debug)]
pub(crate) struct PluginRef {
    pub(crate) name: String,
    pub(crate) version: Version,
}

impl std::str::FromStr for PluginRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, version) =
            text.rsplit_once('@').ok_or("expected NAME@VERSION, such as my-plugin@1.2.0")?;
        let version = version.parse().map_err(|error| format!("{error}"))?;
        Ok(Self { name: name.to_owned(), version })
    }
}

impl std::fmt::Display for PluginRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.name, self.version)
    }
}

/// Reads a component file. If that fails, the error suggests the command that builds it.
pub(crate) fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    if file.is_dir() {
        let component = file.join(Project::read(file)?.component());
        let next = format!("quorate plugin build {}", quote(file.display()));
        return crate::exit::read(&component, &next);
    }
    let dir = file.parent().filter(|dir| Project::read(dir).is_ok());
    let dir = dir.map_or_else(
        || "DIR".to_owned(),
        |dir| quote(dir.join(".").components().as_path().display()),
    );
    with_layers(crate::exit::read(file, &format!("quorate plugin build {dir}"))?, file)
}

/// Joins an exported manifest with the layers beside it. Any other component is complete.
fn with_layers(component: Vec<u8>, file: &Path) -> anyhow::Result<Vec<u8>> {
    if Layers::of(&component).is_none() {
        return Ok(component);
    }
    Parts::exported(component.into(), file).join()
}

/// Like [`read`], for a component that the cluster must store as a blob. A larger one is refused
/// before it fills the memory. A worker's source file is built first.
pub(crate) fn read_for_upload(file: &Path) -> anyhow::Result<Vec<u8>> {
    if source::is_source(file) {
        return source::Worker::new(file, None).build()?.join();
    }
    let Some(metadata) = file.metadata().ok().filter(|it| !it.is_dir()) else { return read(file) };

    // Only a worker's file may be larger, because the cluster stores its layers apart.
    if (BLOB_BYTES_MAX + 1..=BUNDLE_BYTES_MAX).contains(&metadata.len()) {
        let component = read(file)?;
        if Bundle::read(&component)?.is_some() {
            return Ok(component);
        }
    }
    with_layers(crate::input::bytes(file)?, file)
}

/// The user's cache of compiled components, unless the user has no home.
pub(crate) fn compile_cache() -> Option<PathBuf> {
    Some(tools::cache().ok()?.join("compiled"))
}

/// Warns of a plain Go program that dials. Its failures never reach the node, which could explain
/// them. A build of the Go template is a component, and has real HTTP.
pub(crate) fn warn_of_fake_network(name: impl std::fmt::Display, program: &[u8]) {
    if program.starts_with(CORE_MODULE_HEADER) && memmem::find(program, GO_FAKE_DIAL).is_some() {
        warn(format!(
            "{name} cannot reach any host: with GOOS=wasip1, Go only simulates a network in memory, \
             so `net` and `net/http` report \"connection refused\" without asking the node. For HTTP, \
             use the Go template: quorate plugin new NAME --world agent --lang go"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::read_for_upload;
    use crate::exit::{Exit, classify};

    #[test]
    fn component_above_the_limit_of_a_blob_is_refused() {
        let sparse = tempfile::NamedTempFile::new().expect("temp file");
        sparse.as_file().set_len(5 << 30).expect("resized");

        let error = read_for_upload(sparse.path()).map(drop).expect_err("too large");

        assert_eq!(classify(&error).0, Exit::Usage);
        assert!(error.to_string().ends_with("is larger than the limit of 67108864 bytes"));
    }
}
