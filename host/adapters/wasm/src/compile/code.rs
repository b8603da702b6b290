//! Native code, compiled from a component or from the core module of a WASI preview 1 command.

use wasmparser::Parser;
use wasmtime::component::Component;
use wasmtime::{Engine, Module, bail};

#[derive(Clone)]
pub(crate) enum Code {
    Component(Component),
    Module(Module),
}

impl Code {
    pub(crate) fn new(engine: &Engine, wasm: &[u8]) -> wasmtime::Result<Self> {
        if Parser::is_core_wasm(wasm) {
            return Module::new(engine, wasm).map(Self::Module);
        }
        Component::new(engine, wasm).map(Self::Component)
    }

    /// Compiles to the bytes that [`Self::serialize`] would return, for another engine.
    pub(crate) fn precompile(engine: &Engine, wasm: &[u8]) -> wasmtime::Result<Vec<u8>> {
        if Parser::is_core_wasm(wasm) {
            return engine.precompile_module(wasm);
        }
        engine.precompile_component(wasm)
    }

    pub(crate) fn serialize(&self) -> wasmtime::Result<Vec<u8>> {
        match self {
            Self::Component(component) => component.serialize(),
            Self::Module(module) => module.serialize(),
        }
    }

    /// Returns the size in memory.
    pub(crate) fn bytes(&self) -> usize {
        let image = match self {
            Self::Component(component) => component.image_range(),
            Self::Module(module) => module.image_range(),
        };
        image.end.addr() - image.start.addr()
    }

    pub(crate) fn component(&self) -> wasmtime::Result<&Component> {
        let Self::Component(component) = self else { bail!("this is a core module") };
        Ok(component)
    }
}
