//! Turns a worker's source file into a component: an interpreter with the source appended.
//!
//! A script of the interpreter's project collects the files, and loads them to find the handlers.

mod interpreter;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::Context as _;
use quorate_node::source::{Description, Source, WorkerOptions};
use quorate_types::{Digest, parse};
use serde::Deserialize;

use self::interpreter::{Interpreter, Language};
use super::build;
use super::tools::{ESBUILD, program, run_silently};
use crate::exit::{Exit, fatal};
use crate::output::quote;

const REQUIREMENTS: &str = "requirements.txt";
const PACKAGE_JSON: &str = "package.json";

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
    #[serde(flatten)]
    options: WorkerOptions,
}

/// A worker's main file.
pub(crate) struct Worker {
    entry: PathBuf,
    name: String,
    /// The variables that the code gets while it is loaded to find its handlers.
    env: BTreeMap<String, String>,
    inputs: BTreeSet<PathBuf>,
}

impl Worker {
    /// The plugin is named after the file, unless it is given a name.
    pub(crate) fn new(entry: &Path, name: Option<&str>) -> Self {
        let stem = entry.file_stem().unwrap_or_default().to_string_lossy();
        let name = name.map_or_else(|| stem.into_owned(), str::to_owned);
        let inputs = BTreeSet::from([entry.to_owned()]);
        Self { entry: entry.to_owned(), name, env: BTreeMap::new(), inputs }
    }

    /// Code often reads a key as it loads, so a secret that is not set here gets a placeholder.
    pub(crate) fn with_variables(
        mut self,
        variables: &BTreeMap<String, String>,
        secrets: &BTreeSet<String>,
    ) -> Self {
        let unset = secrets.iter().filter(|name| env::var_os(name).is_none());
        self.env.extend(unset.map(|name| (name.clone(), "placeholder".to_owned())));
        self.env.extend(variables.clone());
        self
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The local files that the builds so far have read.
    pub(crate) const fn inputs(&self) -> &BTreeSet<PathBuf> {
        &self.inputs
    }

    /// Returns the component.
    pub(crate) fn build(&mut self) -> anyhow::Result<Vec<u8>> {
        let shown = self.entry.display().to_string();
        crate::exit::read(&self.entry, "pass the file that creates the Worker")?;
        let entry = std::path::absolute(&self.entry)?;
        let (folder, file) = entry.parent().zip(entry.file_name()).context("not a file")?;
        let language = language(&entry).context("not a Python or TypeScript file")?;

        let (interpreter, mut script) = self.prepare(language, folder)?;
        let out = tempfile::tempdir().context("cannot create a temporary directory")?;
        let ran =
            run_silently(script.arg(file).arg(out.path()).envs(&self.env).current_dir(folder));
        let packaged = fs::read(out.path().join("description.json"));
        let packaged: Option<Packaged> =
            packaged.ok().and_then(|it| serde_json::from_slice(&it).ok());
        let read = packaged.iter().flat_map(|packaged| &packaged.watch);
        self.inputs.extend(read.map(|path| folder.join(path)));

        let Some(packaged) = (if ran? { packaged } else { None }) else {
            let message = format!(
                "{} cannot be prepared for the sandbox; nothing has changed",
                quote(&shown)
            );
            let next = "correct the error above; if the code reads a variable as it loads, set that \
                        variable for this command";
            return Err(fatal(Exit::CheckFailed, message, next));
        };
        let archive = quorate_node::archive::pack(&out.path().join("app"))
            .with_context(|| format!("cannot pack the files of {shown}"))?;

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
        let interpreter = interpreter.component()?;
        let source = Source { interpreter: &interpreter, description, archive: &archive };
        Ok(source.encode())
    }

    /// Installs the packages. Returns the interpreter, and the command of its packaging script.
    fn prepare(
        &mut self,
        language: Language,
        folder: &Path,
    ) -> anyhow::Result<(Interpreter, std::process::Command)> {
        let name = if language == Language::Python { REQUIREMENTS } else { PACKAGE_JSON };
        let places = [folder.join(name), std::path::absolute(name)?];
        let manifest = places.iter().find(|path| path.exists()).cloned();
        self.inputs.extend(places);

        if language == Language::Python {
            let requirements = manifest.map(|file| requirements(&file, 0)).transpose()?;
            let interpreter = Interpreter::prepare(language, requirements)?;
            let mut script = program("python3");
            script.arg(interpreter.dir.join("package.py"));
            return Ok((interpreter, script));
        }

        if let Some(project) = manifest.as_deref().and_then(Path::parent) {
            build::install_npm_packages(project)?;
        }
        let interpreter = Interpreter::prepare(language, None)?;
        let mut script = program("node");
        script.arg(interpreter.dir.join("package.mjs"));
        script.env("NODE_PATH", ESBUILD.install_dir()?.join("node_modules"));
        Ok((interpreter, script))
    }
}

/// Reads requirements for use in another folder, without the client library, which is built in.
fn requirements(file: &Path, depth: usize) -> anyhow::Result<String> {
    anyhow::ensure!(depth < 8, "{} includes itself", file.display());
    let unreadable = || format!("cannot read {}", file.display());
    let bytes = fs::read(file).with_context(unreadable)?;
    let text = parse::text(&bytes).with_context(unreadable)?;
    let folder = file.parent().unwrap_or(file);

    let mut kept = String::new();
    for line in text.replace("\r\n", "\n").replace("\\\n", " ").lines() {
        let line = line.trim();
        let line = line.strip_prefix("-e ").map_or(line, str::trim);
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        let package = line.split(|c| !is_name(c)).next().unwrap_or_default();

        if let Some(other) = line.strip_prefix("-r ").or(line.strip_prefix("--requirement ")) {
            kept += &requirements(&folder.join(other.trim()), depth + 1)?;
        } else if line.starts_with(['.', '/']) {
            // The text names the interpreter, which must be built again when the package changes.
            let package = folder.join(line);
            kept += &format!("{}  # {}\n", package.display(), fingerprint(&package).short());
        } else if !package.eq_ignore_ascii_case("quorate") {
            kept += &format!("{line}\n");
        }
    }
    Ok(kept)
}

/// Hashes a local package's files, without those that building it leaves behind.
fn fingerprint(path: &Path) -> Digest {
    let Ok(entries) = fs::read_dir(path) else {
        return Digest::of(&fs::read(path).unwrap_or_default());
    };
    let is_output = |name: &str| {
        name.starts_with('.')
            || name.ends_with(".egg-info")
            || ["build", "dist", "__pycache__", "node_modules", "target", "venv"].contains(&name)
    };

    let mut children = BTreeMap::new();
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if !is_output(&name) && entry.file_type().is_ok_and(|kind| !kind.is_symlink()) {
            children.insert(name, fingerprint(&entry.path()).to_string());
        }
    }
    Digest::of(format!("{children:?}").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requirements_lose_the_library_and_their_relative_paths() {
        let dir = tempfile::tempdir().expect("temp dir");
        let write =
            |name: &str, text: &str| fs::write(dir.path().join(name), text).expect("written");
        write("base.txt", "httpx\r\n./vendor\r\n");
        write(REQUIREMENTS, "Quorate[extra]==1 \\\n  --hash=x\n-r base.txt\nquorate-tools\n");

        let read = requirements(&dir.path().join(REQUIREMENTS), 0).expect("read");

        let vendor = dir.path().join("./vendor");
        let stamp = fingerprint(&vendor).short();
        assert_eq!(read, format!("httpx\n{}  # {stamp}\nquorate-tools\n", vendor.display()));

        fs::create_dir(&vendor).expect("created");
        write("vendor/edited.py", "");
        assert_ne!(fingerprint(&vendor).short(), stamp);

        write("base.txt", "-r requirements.txt");
        assert!(requirements(&dir.path().join(REQUIREMENTS), 0).is_err());
    }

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
