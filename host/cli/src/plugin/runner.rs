//! Builds the runners of `run_code` from the sources in `plugins/runners`.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use clap::ValueEnum;
use quorate_node::Evaluator;

use super::build::{node_path, read, write};
use super::embedded::{self, Folder, JS_RUNNER, PYTHON_RUNNER};
use super::tools::{
    ACORN, COMPONENTIZE_JS_BIGINT, COMPONENTIZE_PY, CORE_JS, ESBUILD, NODE_INSPECT, Tool,
    WASMTIME_PY, program, run_silently,
};
use crate::exit::{Exit, fatal};
use crate::output::notice;

const WORLD: &str = "world agent {\n  export working;\n}\n";

/// Far more than glue code needs, and short enough for an endless loop to free its slot soon.
const DECLARATION: Evaluator = Evaluator { computing_ms_max: 5_000 };

/// The file that each build script writes.
const COMPONENT: &str = "runner.wasm";

/// The file from which a runner takes the digest that it puts into its answers.
const DIGEST: &str = "digest.txt";

/// The files that the runners share with the other runtimes.
const PYTHON_SHARED: &[(&str, &str)] = &[(
    "quorate_sandbox/strftime.py",
    include_str!("../../../../plugins/runtime/source/python/quorate_sandbox/strftime.py"),
)];
const JS_SHARED: &[(&str, &str)] = &[
    ("shared/random.js", include_str!("../../../../plugins/runtime/js/random.js")),
    ("shared/text.js", include_str!("../../../../plugins/runtime/js/text.js")),
];

/// A language of the code that `run_code` runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Runner {
    /// Python, on CPython.
    Python,
    /// JavaScript, on QuickJS.
    Javascript,
}

impl Runner {
    /// The name of its plugin, its deployment and its capability.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Python => "run-code-python",
            Self::Javascript => "run-code-javascript",
        }
    }

    /// Returns the component. It is built once, so that a second install changes nothing.
    pub(crate) fn build(self) -> anyhow::Result<Vec<u8>> {
        let (sources, shared) = match self {
            Self::Python => (PYTHON_RUNNER, PYTHON_SHARED),
            Self::Javascript => (JS_RUNNER, JS_SHARED),
        };
        let files = embedded::agent_files(WORLD, &[sources, shared].concat());

        let folder = Folder::lock(&format!("runners/{}", self.name()), &(&files, self.tools()))?;
        folder.fill(&files, || {
            write(&folder.dir.join(DIGEST), &folder.key)?;
            self.compile(&folder.dir)
        })?;

        let mut component = read(&folder.dir.join(COMPONENT))?;
        DECLARATION.declare(&mut component);
        Ok(component)
    }

    const fn tools(self) -> &'static [Tool] {
        match self {
            Self::Python => &[COMPONENTIZE_PY, WASMTIME_PY],
            Self::Javascript => &[COMPONENTIZE_JS_BIGINT, ESBUILD, ACORN, CORE_JS, NODE_INSPECT],
        }
    }

    fn compile(self, dir: &Path) -> anyhow::Result<()> {
        let mut script = self.build_script()?;

        notice(&format!("building {} (first use only)", self.name()));
        if run_silently(script.arg(COMPONENT).current_dir(dir))? {
            return Ok(());
        }
        let message = format!("cannot build {} in {}", self.name(), dir.display());
        Err(fatal(Exit::Failed, message, "correct the error above, and run the command again"))
    }

    fn build_script(self) -> anyhow::Result<Command> {
        let (interpreter, script, variable, path) = match self {
            Self::Python => ("python3", "build.py", "PYTHONPATH", python_path(self.tools())?),
            Self::Javascript => ("node", "build.mjs", "NODE_PATH", node_path(self.tools())?),
        };

        let mut command = program(interpreter);
        command.arg(script).env(variable, path);
        Ok(command)
    }
}

/// Installs the tools, and returns the `PYTHONPATH` with which Python finds them.
fn python_path(tools: &[Tool]) -> anyhow::Result<OsString> {
    let folders = tools.iter().map(|tool| tool.install_dir());
    let folders = folders.collect::<anyhow::Result<Vec<_>>>()?;
    std::env::join_paths(folders).context("the cache directory's path contains a colon")
}
