//! Static inspection: reads a component's imports, exports and sizes without compiling it.
//!
//! Parsing takes linear time, does not recurse, and only uses lengths that the parser validated.

use wasmparser::{Encoding, Parser, Payload};

use crate::contract::{InterfaceName, START, same_contract};
use crate::error::AdmitError;
use crate::limits::ShapeLimits;

const PAGE_BYTES: u64 = 64 << 10;

/// The imports, exports and sizes of a component.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ComponentInfo {
    /// Whether this is a WASI preview 1 command, which is a core module.
    pub is_module: bool,
    /// Top-level import names, in order. For a module, the modules that it imports from.
    pub imports: Vec<String>,
    /// Top-level export names, in order.
    pub exports: Vec<String>,
    /// Size in bytes of each function body, including those in nested modules.
    pub bodies: Vec<usize>,
    /// Initial size in pages of each linear memory, including nested ones.
    pub memories: Vec<u64>,
    /// Initial size in elements of each table, including nested ones.
    pub tables: Vec<u64>,
}

impl ComponentInfo {
    /// Parses a component or a WASI preview 1 command.
    pub fn read(bytes: &[u8]) -> Result<Self, AdmitError> {
        if !bytes.starts_with(b"\0asm") {
            let reason = "bad magic number".to_owned();
            return Err(AdmitError::NotComponent { reason });
        }
        let mut outline = Self::default();
        let mut depth = 0_u32;
        for payload in Parser::new(0).parse_all(bytes) {
            let payload = payload.map_err(|source| not_component(&source))?;
            #[expect(
                clippy::wildcard_enum_match_arm,
                reason = "a foreign, open enum of section kinds, most of which say nothing here"
            )]
            match payload {
                Payload::Version { encoding, .. } => {
                    outline.is_module |= depth == 0 && encoding == Encoding::Module;
                    depth += 1;
                }
                Payload::End(_) => depth = depth.saturating_sub(1),
                Payload::CodeSectionEntry(body) => outline.bodies.push(body.range().len()),
                Payload::MemorySection(section) => {
                    for memory in section {
                        let memory = memory.map_err(|source| not_component(&source))?;
                        outline.memories.push(memory.initial);
                    }
                }
                Payload::TableSection(section) => {
                    for table in section {
                        let table = table.map_err(|source| not_component(&source))?;
                        outline.tables.push(table.ty.initial);
                    }
                }
                Payload::ComponentImportSection(section) if depth == 1 => {
                    for import in section {
                        let import = import.map_err(|source| not_component(&source))?;
                        outline.imports.push(import.name.name.to_owned());
                    }
                }
                Payload::ComponentExportSection(section) if depth == 1 => {
                    for export in section {
                        let export = export.map_err(|source| not_component(&source))?;
                        outline.exports.push(export.name.name.to_owned());
                    }
                }
                Payload::ImportSection(section) if depth == 1 => {
                    for import in section.into_imports() {
                        let module = import.map_err(|source| not_component(&source))?.module;
                        if outline.imports.last().is_none_or(|last| last != module) {
                            outline.imports.push(module.to_owned());
                        }
                    }
                }
                Payload::ExportSection(section) if depth == 1 => {
                    for export in section {
                        let export = export.map_err(|source| not_component(&source))?;
                        outline.exports.push(export.name.to_owned());
                    }
                }
                _ => {}
            }
        }
        if outline.is_module && !outline.exports.iter().any(|export| export == START) {
            return Err(AdmitError::CoreModule);
        }
        Ok(outline)
    }

    /// Whether the component can use a file system.
    pub fn imports_files(&self) -> bool {
        self.is_module || self.imports.iter().any(|it| it.starts_with("wasi:filesystem/"))
    }

    /// Returns the size of the largest function body in bytes.
    pub fn largest_body(&self) -> usize {
        self.bodies.iter().copied().max().unwrap_or(0)
    }

    /// Returns the size of all linear memories at the start.
    pub(crate) fn initial_memory_bytes(&self) -> usize {
        let pages = self.memories.iter().copied().fold(0, u64::saturating_add);
        usize::try_from(pages.saturating_mul(PAGE_BYTES)).unwrap_or(usize::MAX)
    }

    /// Sums the squared function sizes, in bytes². Worst-case compile time is proportional to this.
    pub fn compile_cost(&self) -> u64 {
        let square =
            |size: &usize| u64::try_from(*size).map_or(u64::MAX, |size| size.saturating_mul(size));
        self.bodies.iter().map(square).fold(0, u64::saturating_add)
    }

    pub(crate) fn read_within(bytes: &[u8], limits: &ShapeLimits) -> Result<Self, AdmitError> {
        if bytes.len() > limits.component_bytes_max {
            let (got, limit) = (bytes.len(), limits.component_bytes_max);
            return Err(AdmitError::TooLarge { got, limit });
        }
        if wasmtime::Engine::detect_precompiled(bytes).is_some() {
            return Err(AdmitError::Precompiled);
        }
        let outline = Self::read(bytes)?;
        let limit = limits.function_bytes_max;
        if let Some((index, &got)) = (0..).zip(&outline.bodies).find(|(_, size)| **size > limit) {
            return Err(AdmitError::FunctionTooLarge { index, got, limit });
        }
        let (cost, cost_max) = (outline.compile_cost(), limits.compile_cost_max);
        if cost > cost_max {
            return Err(AdmitError::CompileTooCostly { cost, limit: cost_max });
        }
        outline.needs().check(limits)?;
        Ok(outline)
    }

    /// Returns the resources needed if each module is instantiated once.
    pub(crate) fn needs(&self) -> Needs {
        let largest = |sizes: &[u64]| sizes.iter().copied().max().unwrap_or(0);
        let number = |sizes: &[u64]| u64::try_from(sizes.len()).unwrap_or(u64::MAX);
        let (memories, memory_pages) = (number(&self.memories), largest(&self.memories));
        let (tables, table_elements) = (number(&self.tables), largest(&self.tables));
        Needs { memories, memory_pages, tables, table_elements }
    }

    pub(crate) fn check_wasi_version(&self) -> Result<(), AdmitError> {
        let is_next = |name: &&String| name.starts_with("wasi:") && name.contains("@0.3.");
        let found = self.exports.iter().chain(&self.imports).find(is_next);
        found.map_or(Ok(()), |found| Err(AdmitError::WasiTooNew { found: format!("`{found}`") }))
    }

    /// Returns the index of the `known` export that the component has. `may` validates each import.
    pub(crate) fn check_world(
        &self,
        world: &'static str,
        known: &[&'static str],
        may: impl Fn(&str) -> Result<(), AdmitError>,
    ) -> Result<usize, AdmitError> {
        self.check_wasi_version()?;

        let fits = |known: &&str| self.exports.iter().any(|name| same_contract(name, known));
        let found = known.iter().position(fits);
        let alike = |name: &&String| {
            let interface = InterfaceName::of(name).interface;
            known.iter().any(|known| InterfaceName::of(known).interface == interface)
        };
        if found.is_none()
            && let Some(other) = self.exports.iter().find(alike)
        {
            let known = format!("`{}`", known.join("` and `"));
            return Err(AdmitError::OtherVersion { found: other.clone(), known });
        }
        self.imports.iter().try_for_each(|import| may(import))?;
        found.ok_or_else(|| {
            let found = match &self.exports[..] {
                [] => "nothing".to_owned(),
                exports => format!("`{}`", exports.join("`, `")),
            };
            let export = known.first().copied().unwrap_or_default();
            AdmitError::LacksWorld { export, world, found }
        })
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Needs {
    pub(crate) memories: u64,
    /// Initial size of the largest memory.
    pub(crate) memory_pages: u64,
    pub(crate) tables: u64,
    /// Initial size of the largest table.
    pub(crate) table_elements: u64,
}

impl Needs {
    /// Returns the name, required amount and per-instance limit of each resource.
    pub(crate) fn figures(self, limits: &ShapeLimits) -> [(&'static str, u64, u64); 4] {
        let memory_pages = u64::try_from(limits.memory_bytes_max).unwrap_or(u64::MAX) / PAGE_BYTES;
        [
            ("linear memories", self.memories, u64::from(limits.memories_max)),
            ("pages of 64 KiB at startup", self.memory_pages, memory_pages),
            ("tables", self.tables, u64::from(limits.tables_max)),
            (
                "table elements at startup",
                self.table_elements,
                u64::from(limits.table_elements_max),
            ),
        ]
    }

    pub(crate) fn check(self, limits: &ShapeLimits) -> Result<(), AdmitError> {
        match self.figures(limits).into_iter().find(|(_what, needs, has)| needs > has) {
            Some((what, needs, has)) => Err(AdmitError::NeedsTooMuch { what, needs, has }),
            None => Ok(()),
        }
    }
}

fn not_component(source: &wasmparser::BinaryReaderError) -> AdmitError {
    AdmitError::NotComponent { reason: source.to_string() }
}
