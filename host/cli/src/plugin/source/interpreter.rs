//! Writes the project of a language's interpreter into the user's cache.
//!
//! The project's packaging script builds the interpreter, and knows everything else that is particular
//! to the language. The folder is named after its files and tools, so each release has its own.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Serialize;

use crate::plugin::build;
use crate::plugin::embedded::{self, Folder, JS, PYTHON};
use crate::plugin::project::Lang;
use crate::plugin::templates;
use crate::plugin::tools::{COMPONENTIZE_PY, ESBUILD, STARLINGMONKEY, program};

const CORE: &str = include_str!("../../../../../wit/worker/core.wit");
const TCP: &str = include_str!("../../../../../wit/worker/tcp.wit");
/// No import needs a grant, so the component links with any grants.
const WORLD: &str = "world agent {
  include quorate:runtime/http;
  import quorate:worker/core@0.1.0;
  import quorate:worker/tcp@0.1.0;
  export working;
}
";

/// A language in which a worker can be deployed from source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Language {
    Python,
    /// JavaScript or TypeScript.
    Js,
}

/// The packaging script of a language.
pub(super) struct Script {
    /// Lacks the entry file and the output folder.
    pub(super) command: Command,
    pub(super) componentize: Option<Componentize>,
}

/// The way in which Python's script runs componentize-py, in the project.
#[derive(Serialize)]
pub(super) struct Componentize {
    program: PathBuf,
    /// Those before the word `componentize`.
    arguments: Vec<String>,
    pythonpath: PathBuf,
}

impl Script {
    /// Writes the project and installs its tools, unless the cache has them.
    pub(super) fn prepare(language: Language) -> anyhow::Result<Self> {
        let (lang, name, sources) = match language {
            Language::Python => (Lang::Python, "python", PYTHON),
            Language::Js => (Lang::Js, "js", JS),
        };
        let mut files = embedded::agent_files(WORLD, sources);
        files.extend([
            ("wit/deps/runtime/http.wit", templates::HTTP_WORLD.to_owned()),
            ("wit/deps/worker/core.wit", CORE.to_owned()),
            ("wit/deps/worker/tcp.wit", TCP.to_owned()),
        ]);

        let tools = [COMPONENTIZE_PY, STARLINGMONKEY, ESBUILD];
        let inputs = (&files, templates::runtime(lang), build::STARLINGMONKEY_RUNTIME, tools);
        let folder = Folder::lock(&format!("interpreters/{name}"), &inputs)?;
        let dir = &folder.dir;

        folder.fill(&files, || {
            build::write_runtime(dir, lang)?;
            if language == Language::Js {
                build::write_starlingmonkey_runtime(dir)?;
            }
            Ok(())
        })?;

        match language {
            Language::Python => Self::python(dir),
            Language::Js => Self::js(dir),
        }
    }

    fn python(dir: &Path) -> anyhow::Result<Self> {
        let tool = COMPONENTIZE_PY.install_dir()?;
        let componentize = Componentize {
            program: tool.join("bin/componentize-py"),
            arguments: build::python_interpreter_arguments(dir)?,
            pythonpath: tool,
        };

        let mut command = program("python3");
        command.arg(dir.join("package.py"));
        Ok(Self { command, componentize: Some(componentize) })
    }

    fn js(dir: &Path) -> anyhow::Result<Self> {
        let mut command = program("node");
        command.arg(dir.join("package.mjs")).env("NODE_PATH", build::prepare_js_interpreter(dir)?);
        Ok(Self { command, componentize: None })
    }
}
