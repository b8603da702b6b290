//! Errors from creating hosts, admitting components and opening instances.

use std::io;
use std::path::PathBuf;

use quorate_types::Digest;

use crate::files::FileError;

/// An error from admitting a component.
#[derive(Debug, thiserror::Error)]
pub enum AdmitError {
    /// The component exceeds the size limit.
    #[error(
        "the component has {got} bytes and the limit is {limit}; build it in release mode and \
         strip its debug information"
    )]
    TooLarge {
        /// Actual size in bytes.
        got: usize,
        /// Limit in bytes.
        limit: usize,
    },
    /// The input is precompiled native code.
    #[error(
        "this is a precompiled artefact, which a node never runs because it cannot check it; give \
         the `.wasm` component it was made from and each node compiles for itself"
    )]
    Precompiled,
    /// The input is a core module, and not a WASI command.
    #[error(
        "this is a core WebAssembly module, not a component, and it exports no `_start` as a WASI \
         command does; build a command, or wrap the module with `wasm-tools component new`"
    )]
    CoreModule,
    /// The input is not valid WebAssembly.
    #[error(
        "this is not a valid WebAssembly component: {reason}; build it again and compare its digest"
    )]
    NotComponent {
        /// The parser's error and offset.
        reason: String,
    },
    /// A function body exceeds the size limit.
    #[error(
        "function body {index} has {got} bytes and the limit is {limit}, because compile time \
         grows faster than the body; split the function, or build it with less inlining"
    )]
    FunctionTooLarge {
        /// Zero-based index of the body within the whole component.
        index: u32,
        /// Actual size in bytes.
        got: usize,
        /// Limit in bytes.
        limit: usize,
    },
    /// The estimated compile cost exceeds the limit.
    #[error(
        "compiling the component may cost {cost} bytes² (the squares of its function bodies' \
         sizes, added up) and the limit is {limit}; split its largest functions"
    )]
    CompileTooCostly {
        /// Sum of the squared function body sizes, in bytes².
        cost: u64,
        /// Limit in bytes².
        limit: u64,
    },
    /// The component imports an interface that no host provides.
    #[error(
        "the component imports `{import}`, which the world `{world}` does not have; it may import \
         {allowed}, so build it for that world"
    )]
    UnknownImport {
        /// Name of the import.
        import: String,
        /// The expected world.
        world: &'static str,
        /// The allowed imports.
        allowed: String,
    },
    /// The component targets an unsupported WIT version.
    #[error(
        "the component is built for `{found}`, and this node knows {known}; build it against a version \
         of the WIT packages that both know, or update the node"
    )]
    OtherVersion {
        /// The interface and version that the component names.
        found: String,
        /// The versions that this node supports.
        known: String,
    },
    /// The component uses WASI 0.3, which wasmtime does not yet support for production.
    #[error(
        "the component uses {found}, and WASI 0.3 is not supported; build it for WASI 0.2 \
         (`wasm32-wasip2`, with no `async`, `stream` or `future` in its WIT or bindings) or for \
         preview 1 (`wasm32-wasip1`, `GOOS=wasip1`)"
    )]
    WasiTooNew {
        /// The part of WASI 0.3 that it uses.
        found: String,
    },
    /// The component imports an interface that was not granted.
    #[error(
        "the component imports `{import}`, which it was not granted; grant `{grant}` or build it \
         without"
    )]
    NotGranted {
        /// Name of the import.
        import: String,
        /// The missing grant.
        grant: &'static str,
    },
    /// The component lacks an export that its world requires.
    #[error(
        "the component does not export `{export}`, so it is not of the world `{world}` (it exports \
         {found}); build it against that version of the WIT packages"
    )]
    LacksWorld {
        /// The missing export.
        export: &'static str,
        /// The expected world.
        world: &'static str,
        /// The actual exports.
        found: String,
    },
    /// The component has none of the exports by which an agent is invoked.
    #[error(
        "the component does not export `quorate:agent/working@0.1`, `wasi:cli/run@0.2` or \
         `wasi:http/incoming-handler@0.2` (it exports {found}); build it as a Quorate agent, a \
         WASI command (a component or a preview 1 module) or a `wasi:http` handler"
    )]
    NoShape {
        /// The actual exports.
        found: String,
    },
    /// The interface names match the world, but the types do not.
    #[error(
        "the component names the world `{world}` but differs from it: {reason}; build it against \
         this node's WIT packages"
    )]
    WorldDiffers {
        /// The expected world.
        world: &'static str,
        /// Description of the mismatch.
        reason: String,
    },
    /// The compiler rejected the component.
    #[error(
        "the component does not compile: {reason}; threads and 64-bit memories are off, and only \
         agents may use WasmGC, typed function references and standard exceptions (`try_table`)"
    )]
    DoesNotCompile {
        /// The compiler's error.
        reason: String,
    },
    /// The caller timed out waiting for the compiler.
    #[error(
        "compilation timed out after {limit_ms} ms and continues in the background; try again \
         later, or split the component's largest functions"
    )]
    CompileTooSlow {
        /// Timeout in milliseconds.
        limit_ms: u128,
    },
    /// The caller timed out waiting for a compiler process that is within its CPU limit.
    #[error(
        "compilation has not finished after {seconds} s, because the machine is overloaded or other \
         components were queued first; it continues in the background, so try again later"
    )]
    CompileDelayed {
        /// The time that the caller waited.
        seconds: u64,
    },
    /// The compiler process got so little CPU time that it was taken to hang.
    #[error(
        "the compiler got too little processor time to finish within {seconds} s; reduce the \
         machine's load, and try again"
    )]
    CompilerStalled {
        /// The time after which the process was killed.
        seconds: u64,
    },
    /// The compiler process was killed or died.
    #[error(
        "compilation was aborted: {how}; split its largest functions, or build it with \
         less inlining"
    )]
    CompileAborted {
        /// The cause.
        how: String,
    },
    /// The component needs the `interpreted` class, which the caller did not allow.
    #[error(
        "the component is too large for the `hot` class ({why}); pass `--allow-slow` to accept one \
         that embeds an interpreter, at a few hundred times the cost per decision"
    )]
    NeedsAllowSlow {
        /// The `hot` limit that the component exceeds.
        why: Box<Self>,
    },
    /// The compile queue is full.
    #[error("the compile queue is full ({waiting} components); try again in a moment")]
    CompilerBusy {
        /// Queue capacity.
        waiting: usize,
    },
    /// The component's resource needs cannot be determined statically.
    #[error(
        "cannot determine the component's resource needs, because it instantiates an imported \
         module or component; link that import statically"
    )]
    NeedsUnknown,
    /// The component needs more resources than the instance pool provides.
    #[error("the component needs {needs} {what} and the limit is {has}; build it to need less")]
    NeedsTooMuch {
        /// The resource and its unit.
        what: &'static str,
        /// Amount required.
        needs: u64,
        /// Amount available.
        has: u64,
    },
    /// The trial instantiation failed.
    #[error("the component failed in `{step}` during admission: {reason}; test that step alone")]
    TrialFailed {
        /// The failing step.
        step: &'static str,
        /// The cause.
        reason: String,
    },
    /// The component's descriptor is invalid.
    #[error("invalid descriptor: the component declares {what}; {expected}")]
    BadDescription {
        /// The invalid value.
        what: String,
        /// A description of valid values.
        expected: String,
    },
    /// A worker's file has other layers than its manifest names.
    #[error(
        "the interpreter or the packages in this file are not those that its manifest names; build \
         it again with `quorate plugin build`"
    )]
    LayersDiffer,
    /// A blob that a worker's manifest names cannot be fetched.
    #[error(
        "cannot fetch the worker's layer {digest} ({reason}); deploy its source file, or the file \
         that `quorate plugin build` writes"
    )]
    LayerAbsent {
        /// The layer.
        digest: Digest,
        /// The cause.
        reason: String,
    },
    /// A worker's packages cannot be unpacked.
    #[error("cannot unpack the worker's packages: {0}")]
    Packages(FileError),
}

impl From<FileError> for AdmitError {
    fn from(error: FileError) -> Self {
        Self::Packages(error)
    }
}

impl AdmitError {
    /// Converts the compiler's error. Only validation finds every use of WASI 0.3's async ABI, and
    /// its errors have no type.
    pub(crate) fn of_compiler(reason: String) -> Self {
        if reason.contains("component model async") {
            let found = "async functions, streams or futures".to_owned();
            return Self::WasiTooNew { found };
        }
        Self::DoesNotCompile { reason }
    }

    pub(crate) fn exceeds_limits(&self) -> bool {
        use AdmitError::{CompileTooCostly, FunctionTooLarge, NeedsTooMuch, TooLarge};
        matches!(
            self,
            TooLarge { .. }
                | FunctionTooLarge { .. }
                | CompileTooCostly { .. }
                | NeedsTooMuch { .. }
        )
    }
}

/// An error from creating a host.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// Creating the engine or its instance pool failed.
    #[error("the engine or its pool of {instances} instances could not be created: {reason}")]
    Engine {
        /// Requested pool size.
        instances: u32,
        /// The wasmtime error.
        reason: String,
    },
    /// Opening the compile cache failed.
    #[error("the compile cache could not be opened")]
    Cache(#[from] CacheError),
}

/// An error from opening a policy instance.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// Instantiation failed.
    #[error("the component could not be instantiated: {0}")]
    Instantiate(String),
    /// The policy's `open` or `restore` returned a fault or trapped.
    #[error("the policy failed to open")]
    Open(#[source] quorate_policy::Fault),
    /// The snapshot exceeds the size limit.
    #[error("the snapshot has {got} bytes and the limit is {limit}")]
    SnapshotTooLarge {
        /// Actual size in bytes.
        got: usize,
        /// Limit in bytes.
        limit: usize,
    },
}

/// An error from opening the compile cache.
#[derive(Debug, thiserror::Error)]
pub enum CacheError {
    /// The directory could not be created or read.
    #[error("the cache directory {path} could not be created or read")]
    Directory {
        /// Path of the directory.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The key file could not be created or read.
    #[error("the key {path} could not be created or read")]
    Key {
        /// Path of the key file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// Other users have access to the directory or key.
    #[error(
        "{path} has mode {mode:03o} instead of {wanted:03o}, so others could plant compiled code"
    )]
    InsecureMode {
        /// The affected path.
        path: PathBuf,
        /// Actual mode.
        mode: u32,
        /// Required mode.
        wanted: u32,
    },
    /// The key file has the wrong length.
    #[error("the key {path} has {got} bytes instead of 64")]
    BadKeyLength {
        /// Path of the key file.
        path: PathBuf,
        /// Actual size in bytes.
        got: usize,
    },
    /// The system's random number generator failed.
    #[error("cannot generate a random cache key: {0}")]
    Entropy(String),
}
