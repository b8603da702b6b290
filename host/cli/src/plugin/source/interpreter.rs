//! Writes the project of a language's interpreter into the user's cache.
//!
//! The project's packaging script builds the interpreter, and knows everything else that is particular
//! to the language. The folder is named after its files and tools, so each release has its own.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use quorate_types::Digest;
use serde::Serialize;

use crate::plugin::build::{self, write};
use crate::plugin::project::Lang;
use crate::plugin::templates;
use crate::plugin::tools::{COMPONENTIZE_PY, ESBUILD, STARLINGMONKEY, cache, program};

include!(concat!(env!("OUT_DIR"), "/interpreter_files.rs"));

const WORKING: &str = include_str!("../../../../../wit/agent/working.wit");
const TYPES: &str = include_str!("../../../../../wit/common/types.wit");
const CORE: &str = include_str!("../../../../../wit/worker/core.wit");
/// No import needs a grant, so the component links with any grants.
const WORLD: &str = "world agent {
  include quorate:runtime/http;
  import quorate:worker/core@0.1.0;
  export working;
}
";

/// Exists once the project's files do.
const WRITTEN: &str = ".written";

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
        let (lang, name, embedded) = match language {
            Language::Python => (Lang::Python, "python", PYTHON),
            Language::Js => (Lang::Js, "js", JS),
        };
        let interface = WORKING.split("world agent").next().unwrap_or(WORKING);
        let mut files: Vec<(&str, String)> = vec![
            ("wit/working.wit", format!("{interface}{WORLD}")),
            ("wit/deps/common/types.wit", TYPES.to_owned()),
            ("wit/deps/runtime/http.wit", templates::HTTP_WORLD.to_owned()),
            ("wit/deps/worker/core.wit", CORE.to_owned()),
        ];
        files.extend(embedded.iter().map(|(path, text)| (*path, (*text).to_owned())));

        let tools = [COMPONENTIZE_PY, STARLINGMONKEY, ESBUILD];
        let inputs = (&files, templates::runtime(lang), build::STARLINGMONKEY_RUNTIME, tools);
        let key = Digest::of(format!("{inputs:?}").as_bytes()).short();
        let dir = cache()?.join("interpreters").join(format!("{name}-{key}"));

        let _lock = lock(&dir)?;
        if !dir.join(WRITTEN).exists() {
            files.iter().try_for_each(|(path, text)| write(&dir.join(path), text))?;
            build::write_runtime(&dir, lang)?;
            if language == Language::Js {
                build::write_starlingmonkey_runtime(&dir)?;
            }
            write(&dir.join(WRITTEN), "")?;
        }

        match language {
            Language::Python => Self::python(&dir),
            Language::Js => Self::js(&dir),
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

/// Keeps other commands out of the folder until the file is dropped.
fn lock(dir: &Path) -> anyhow::Result<File> {
    let locked = fs::create_dir_all(dir).and_then(|()| {
        let file = File::create(dir.join(".lock"))?;
        file.lock()?;
        Ok(file)
    });
    locked.with_context(|| format!("cannot lock {}", dir.display()))
}
