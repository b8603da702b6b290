//! Builds the interpreter that runs a worker's source, and keeps it in the user's cache.
//!
//! An interpreter is an ordinary plugin project. Its folder is named after everything that goes into
//! it, so a change of the source never rebuilds it, and a change of its packages does.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate_types::Digest;

use crate::output::notice;
use crate::plugin::build::{self, write};
use crate::plugin::project::{Lang, Project, World};
use crate::plugin::templates;
use crate::plugin::tools::{COMPONENTIZE_PY, ESBUILD, STARLINGMONKEY, cache};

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
/// The finished component. The build's own output could be a partial file.
const COMPONENT: &str = "finished.wasm";

/// A language in which a worker can be deployed from source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Language {
    Python,
    /// JavaScript or TypeScript.
    Js,
}

pub(super) struct Interpreter {
    pub(super) dir: PathBuf,
    project: Project,
}

impl Interpreter {
    /// Writes the project and installs its packages, unless the cache has them.
    pub(super) fn prepare(
        language: Language,
        requirements: Option<String>,
    ) -> anyhow::Result<Self> {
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
        files.extend(requirements.map(|text| ("requirements.txt", text)));

        let tools = [COMPONENTIZE_PY, STARLINGMONKEY, ESBUILD];
        let inputs = (&files, templates::runtime(lang), build::STARLINGMONKEY_RUNTIME, tools);
        let key = Digest::of(format!("{inputs:?}").as_bytes()).short();
        let dir = cache()?.with_file_name("interpreters").join(format!("{name}-{key}"));
        let project = Project::new("interpreter".to_owned(), World::Agent, lang);

        let _lock = lock(&dir)?;
        if !dir.join(WRITTEN).exists() {
            files.iter().try_for_each(|(path, text)| write(&dir.join(path), text))?;
            build::write_runtime(&dir, lang)?;
            write(&dir.join(WRITTEN), "")?;
        }
        if language == Language::Python {
            build::install_python_packages(&dir)?;
        }
        Ok(Self { dir, project })
    }

    /// Returns the component, which is built at first use.
    pub(super) fn component(&self) -> anyhow::Result<Vec<u8>> {
        let finished = self.dir.join(COMPONENT);

        let _lock = lock(&self.dir)?;
        if !finished.exists() {
            notice("building the interpreter (first use only); the cluster then compiles it once");
            let built = build::build_interpreter(&self.dir, &self.project)?;
            fs::rename(built, &finished).context("cannot store the interpreter")?;
        }
        fs::read(&finished).with_context(|| format!("cannot read {}", finished.display()))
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
