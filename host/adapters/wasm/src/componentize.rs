//! Wraps the core module that a compiler produces into a component, for plugin authors.

/// A module that cannot be wrapped as a component.
#[derive(Debug, thiserror::Error)]
#[error("cannot wrap the module as a component: {0}")]
pub struct ModuleError(String);

/// Wraps a core module as a component, using the world that wit-bindgen embedded in it.
pub fn componentize(module: &[u8]) -> Result<Vec<u8>, ModuleError> {
    wit_component::ComponentEncoder::default()
        .validate(true)
        .module(module)
        .and_then(|mut encoder| encoder.encode())
        .map_err(|error| ModuleError(format!("{error:#}")))
}
