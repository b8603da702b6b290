//! Turns a worker's source file into a manifest and its layers.
//!
//! The packaging script of the language gets the entry file, and a folder with a [`Request`] in
//! `request.json`. It resolves the packages, builds the interpreter and finds the handlers. It then
//! writes the source to `app`, and a [`Packaged`] to `description.json`.

mod interpreter;
mod layers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::Context as _;
use quorate_node::source::{Description, Source, WorkerOptions};
use quorate_types::deployment::DeploymentSpec;
use quorate_types::layers::Layers;
use serde::{Deserialize, Serialize};

use self::interpreter::{Componentize, Language, Script};
use self::layers::{CachedLayer, Sizes};
use super::build::write;
use super::parts::{Layer, Parts};
use super::tools::{cache, run_silently};
use crate::exit::{Exit, fatal};
use crate::output::quote;

fn language(file: &Path) -> Option<Language> {
    match file.extension()?.to_str()? {
        "py" => Some(Language::Python),
        "ts" | "mts" | "js" | "mjs" => Some(Language::Js),
        _ => None,
    }
}

/// Whether a path names a worker's source, and not a component that merely has such a name.
pub(crate) fn is_source(file: &Path) -> bool {
    let is_component = || fs::read(file).is_ok_and(|content| content.starts_with(b"\0asm"));
    language(file).is_some() && !file.is_dir() && !is_component()
}

/// The input of a packaging script.
#[derive(Serialize)]
struct Request<'a> {
    /// This binary, whose `plugin interpret` runs an interpreter.
    quorate: PathBuf,
    cache: PathBuf,
    /// The directory in which the user ran the command.
    cwd: PathBuf,
    variables: &'a BTreeMap<String, String>,
    http: &'a [String],
    tcp: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    componentize: Option<Componentize>,
}

/// The output of a packaging script.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Packaged {
    entry: String,
    capabilities: Vec<String>,
    pausing: BTreeSet<String>,
    failing: Option<BTreeSet<String>>,
    queues: BTreeSet<String>,
    uses_client: bool,
    watch: Vec<PathBuf>,
    /// A component in the cache.
    interpreter: Option<PathBuf>,
    /// A folder in the cache.
    packages: Option<PathBuf>,
    sizes: Sizes,
    #[serde(flatten)]
    options: WorkerOptions,
}

/// A worker's main file.
pub(crate) struct Worker {
    entry: PathBuf,
    name: String,
    /// The variables that the code gets while it is loaded to find its handlers.
    env: BTreeMap<String, String>,
    /// The hosts that it may reach meanwhile.
    http: Vec<String>,
    tcp: Vec<String>,
    inputs: BTreeSet<PathBuf>,
}

impl Worker {
    /// The plugin is named after the file, unless it is given a name.
    pub(crate) fn new(entry: &Path, name: Option<&str>) -> Self {
        let stem = entry.file_stem().unwrap_or_default().to_string_lossy();
        let name = name.map_or_else(|| stem.into_owned(), str::to_owned);
        Self {
            entry: entry.to_owned(),
            name,
            env: BTreeMap::new(),
            http: Vec::new(),
            tcp: Vec::new(),
            inputs: BTreeSet::from([entry.to_owned()]),
        }
    }

    /// Code often reads a key as it loads, so a secret that is not set here gets a placeholder.
    pub(crate) fn with_settings(mut self, spec: &DeploymentSpec) -> Self {
        let unset = spec.secrets.iter().filter(|name| env::var_os(name).is_none());
        self.env.extend(unset.map(|name| (name.clone(), "placeholder".to_owned())));
        self.env.extend(spec.env.clone());
        self.http = spec.http_rules();
        self.tcp.clone_from(&spec.tcp);
        self
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The local files that the builds so far have read.
    pub(crate) const fn inputs(&self) -> &BTreeSet<PathBuf> {
        &self.inputs
    }

    pub(crate) fn build(&mut self) -> anyhow::Result<Parts> {
        crate::exit::read(&self.entry, "pass the file that creates the Worker")?;
        let out = tempfile::tempdir().context("cannot create a temporary directory")?;
        let packaged = self.run_script(out.path())?;

        let archive = quorate_node::archive::pack(&out.path().join("app"))
            .with_context(|| format!("cannot pack the files of {}", self.entry.display()))?;
        let sizes = &packaged.sizes;
        let interpreter = packaged.interpreter.context("the script has built no interpreter")?;
        let interpreter = CachedLayer::interpreter(interpreter, sizes)?;
        let packages = packaged.packages.map(|it| CachedLayer::packages(&it, sizes)).transpose()?;

        let description = Description {
            name: self.name.clone(),
            entry: packaged.entry,
            capabilities: packaged.capabilities,
            pausing: packaged.pausing,
            failing: packaged.failing,
            queues: packaged.queues,
            uses_client: Some(packaged.uses_client),
            options: packaged.options,
        };
        let layers = Layers {
            interpreter: interpreter.digest,
            packages: packages.as_ref().map(|it| it.digest),
        };
        let manifest = Source { interpreter: &layers.encode(), description, archive: &archive };

        Ok(Parts::new(manifest.encode().into(), |digest| {
            let layer = packages.as_ref().filter(|it| it.digest == digest).unwrap_or(&interpreter);
            Layer::File(layer.file.clone())
        }))
    }

    fn run_script(&mut self, out: &Path) -> anyhow::Result<Packaged> {
        let entry = std::path::absolute(&self.entry)?;
        let (folder, file) = entry.parent().zip(entry.file_name()).context("not a file")?;
        let language = language(&entry).context("not a Python or TypeScript file")?;
        let Script { mut command, componentize } = Script::prepare(language)?;

        let request = Request {
            quorate: env::current_exe().context("cannot locate this program")?,
            cache: cache()?,
            cwd: env::current_dir().context("cannot locate the working directory")?,
            variables: &self.env,
            http: &self.http,
            tcp: &self.tcp,
            componentize,
        };
        write(&out.join("request.json"), serde_json::to_vec(&request)?)?;
        let has_succeeded = run_silently(command.arg(file).arg(out).current_dir(folder))?;

        // A script that fails still lists the files that `--watch` must watch.
        let packaged = fs::read(out.join("description.json")).context("it is missing");
        let packaged = packaged.and_then(|it| Ok(serde_json::from_slice::<Packaged>(&it)?));
        let read = packaged.iter().flat_map(|packaged| &packaged.watch);
        self.inputs.extend(read.map(|path| folder.join(path)));

        if !has_succeeded {
            let shown = quote(self.entry.display());
            let message =
                format!("{shown} cannot be prepared for the sandbox; nothing has changed");
            let next = "correct the error above; if the code reads a variable as it loads, set that \
                        variable for this command";
            return Err(fatal(Exit::CheckFailed, message, next));
        }
        packaged.context("the packaging script has written no valid description")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn component_is_not_source_whatever_its_name() {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = dir.path().join("agent.js");

        fs::write(&file, "export {}").expect("written");
        assert!(is_source(&file));
        fs::write(&file, b"\0asm\x0d\0\x01\0").expect("written");
        assert!(!is_source(&file));
    }
}
