//! Wraps the core module that a compiler produces into a component, for plugin authors.

use std::path::Path;

use wasi_preview1_component_adapter_provider::{
    WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME as ADAPTER_NAME,
    WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER as ADAPTER,
};
use wit_component::{StringEncoding, embed_component_metadata};
use wit_parser::{Resolve, WorldId};

/// A module that cannot be wrapped as a component.
#[derive(Debug, thiserror::Error)]
#[error("cannot wrap the module as a component: {0}")]
pub struct ModuleError(String);

/// Wraps a core module as a component, using the world that is embedded in it. Its calls to WASI
/// preview 1 become calls to WASI 0.2.
pub fn componentize(module: &[u8]) -> Result<Vec<u8>, ModuleError> {
    wit_component::ComponentEncoder::default()
        .validate(true)
        .module(module)
        .and_then(|encoder| encoder.adapter(ADAPTER_NAME, ADAPTER))
        .and_then(|mut encoder| encoder.encode())
        .map_err(|error| ModuleError(format!("{error:#}")))
}

/// A world in the WIT files of a plugin project.
#[derive(Debug)]
pub struct WitWorld {
    resolve: Resolve,
    id: WorldId,
}

impl WitWorld {
    /// Parses the package in `dir` with its `deps`, and selects a world.
    pub fn read(dir: &Path, world: &str) -> Result<Self, ModuleError> {
        let mut resolve = Resolve::default();
        let id = resolve
            .push_dir(dir)
            .and_then(|(package, _files)| resolve.select_world(&[package], Some(world)))
            .map_err(|error| ModuleError(resolve.render_error(&error)))?;
        Ok(Self { resolve, id })
    }

    /// Returns the names of the imports and exports, such as `quorate:host/log@0.1.0`.
    pub fn interfaces(&self) -> Vec<String> {
        let world = &self.resolve.worlds[self.id];
        let keys = world.imports.keys().chain(world.exports.keys());
        keys.map(|key| self.resolve.name_world_key(key)).collect()
    }

    /// Embeds the world in a module whose compiler cannot do so.
    pub fn embed(&self, mut module: Vec<u8>) -> Result<Vec<u8>, ModuleError> {
        embed_component_metadata(&mut module, &self.resolve, self.id, StringEncoding::UTF8)
            .map_err(|error| ModuleError(format!("{error:#}")))?;
        Ok(module)
    }
}
