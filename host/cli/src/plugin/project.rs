//! A plugin project: its directory and its `plugin.toml` manifest.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::ValueEnum;
use quorate_node::toml_file;
use serde::{Deserialize, Deserializer, Serialize};

use super::templates::{self, NAME};
use super::tools::node_major_version;
use crate::exit::{Exit, fatal};
use crate::output::warn;

const FILE: &str = "plugin.toml";

/// The same limit as for a policy's name.
const NAME_BYTES_MAX: usize = 64;

/// The contents of `plugin.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Project {
    /// The component is built as `<name>.wasm`.
    #[serde(deserialize_with = "valid_name")]
    pub(crate) name: String,
    pub(crate) world: World,
    pub(crate) lang: Lang,
    /// For a balancer: whether any agent will do, so that a native fallback may pick after an error.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) weighs_load_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum World {
    /// A load-balancing policy, which chooses the agent for each call and task.
    Balancer,
    /// An agent, which handles calls and tasks.
    Agent,
    /// A failure policy, which detects failures and decides what follows a failed attempt.
    Failure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Lang {
    /// Rust.
    Rust,
    /// JavaScript.
    Js,
    /// TypeScript, for an agent.
    Ts,
    /// Python.
    Python,
    /// C.
    C,
    /// Go.
    Go,
}

/// Parses a plugin name, which must also be valid as a directory, crate and package name.
pub(crate) fn name(text: &str) -> Result<String, String> {
    let is_valid = text.starts_with(|first: char| first.is_ascii_lowercase())
        && text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
        && text.len() <= NAME_BYTES_MAX;
    if is_valid {
        return Ok(text.to_owned());
    }
    Err(format!(
        "expected a lowercase letter, then lowercase letters, digits or hyphens, \
     {NAME_BYTES_MAX} at most"
    ))
}

/// The name becomes part of a path, so a manifest's name is validated too.
fn valid_name<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    name(&String::deserialize(input)?).map_err(serde::de::Error::custom)
}

/// Resolves a plugin directory to its component file. Other paths are returned unchanged.
pub(crate) fn try_component_of(path: PathBuf) -> anyhow::Result<PathBuf> {
    if !path.join(FILE).exists() {
        return Ok(path);
    }
    Ok(path.join(Project::read(&path)?.component()))
}

pub(crate) fn is_component(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "wasm")
}

impl Project {
    pub(crate) const fn new(name: String, world: World, lang: Lang) -> Self {
        Self { name, world, lang, weighs_load_only: false }
    }

    pub(crate) fn component(&self) -> String {
        format!("{}.wasm", self.name)
    }

    pub(crate) fn read(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(FILE);
        toml_file::read(&path).map_err(|error| {
            if error.is_not_found() || !dir.is_dir() {
                let message =
                    format!("{} is not a plugin directory: it has no {FILE}", dir.display());
                return fatal(Exit::NotFound, message, "quorate plugin new NAME");
            }
            let next = "correct the file: it needs `name`, `world` and `lang`";
            fatal(Exit::Failed, format!("invalid manifest {error}"), next)
        })
    }

    /// Creates `dir` with a small working plugin, and returns the files written.
    pub(crate) fn create(&self, dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
        let sources = templates::files(self.lang, self.world);
        if sources.is_empty() {
            let message = "only an agent can be written in TypeScript".to_owned();
            return Err(fatal(Exit::Usage, message, "pass `--world agent`, or `--lang js`"));
        }

        fs::create_dir(dir).map_err(|error| {
            if error.kind() == ErrorKind::AlreadyExists {
                let message = format!("{} already exists", dir.display());
                return fatal(Exit::Conflict, message, "choose another name");
            }
            anyhow::Error::from(error).context(format!("cannot create {}", dir.display()))
        })?;
        let own = toml::to_string(self).context("cannot serialize the manifest")?;
        let mut files = vec![(FILE, own), (".gitignore", templates::GITIGNORE.to_owned())];
        files.extend(sources.iter().map(|(path, text)| (*path, text.replace(NAME, &self.name))));
        files.extend(templates::wit(self.world).iter().map(|(path, text)| (*path, (*text).into())));
        if matches!((self.lang, self.world), (Lang::Js | Lang::Ts, World::Agent)) {
            adapt_to_old_node(&mut files);
        }

        let write = |(path, text): (&str, String)| {
            let path = dir.join(path);
            let parent = path.parent().unwrap_or(dir);
            fs::create_dir_all(parent)
                .and_then(|()| fs::write(&path, text))
                .with_context(|| format!("cannot write {}", path.display()))?;
            Ok(path)
        };
        files.into_iter().map(write).collect()
    }
}

/// Selects the other JavaScript engine if the installed Node.js cannot build with the template's.
fn adapt_to_old_node(files: &mut [(&str, String)]) {
    if node_major_version().is_none_or(|major| major >= 20) {
        return;
    }

    warn(
        "this project uses QuickJS, which has no streams: for model clients, install Node.js 20 \
         and set `engine` to `starlingmonkey` in package.json",
    );
    if let Some((_, manifest)) = files.iter_mut().find(|(path, _)| *path == "package.json") {
        *manifest = manifest.replace(r#""engine": "starlingmonkey""#, r#""engine": "quickjs""#);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_writes_manifest_and_never_overwrites() {
        let parent = tempfile::tempdir().expect("temp dir");
        for lang in Lang::value_variants() {
            for world in World::value_variants() {
                let dir = parent.path().join(format!("{lang:?}-{world:?}"));
                let project = Project::new("abc".to_owned(), *world, *lang);
                if *lang == Lang::Ts && *world != World::Agent {
                    assert!(project.create(&dir).is_err() && !dir.exists());
                    continue;
                }
                let files = project.create(&dir).expect("created");
                assert_eq!(Project::read(&dir).expect("read"), project);
                let texts = files.iter().map(|file| fs::read_to_string(file).expect("text"));
                let own: Vec<String> = texts.filter(|text| text.contains("abc")).collect();
                assert!(own.len() >= 3, "{lang:?}: the name appears in at least three files");
                assert!(own.iter().all(|text| !text.contains(NAME)), "{lang:?}: placeholder left");
                let again = project.create(&dir).expect_err("the directory exists");
                assert_eq!(crate::exit::classify(&again).0, Exit::Conflict);
            }
        }
    }

    #[test]
    fn plugin_directory_resolves_to_component() {
        let parent = tempfile::tempdir().expect("temp dir");
        let dir = parent.path().join("mine");
        let project = Project::new("mine".to_owned(), World::Agent, Lang::C);
        project.create(&dir).expect("created");
        assert_eq!(try_component_of(dir.clone()).expect("valid"), dir.join("mine.wasm"));
        for other in [parent.path().to_owned(), dir.join("working.c"), "no/such/file".into()] {
            assert_eq!(try_component_of(other.clone()).expect("no project"), other);
        }
    }

    #[test]
    fn broken_manifest_names_file_line_and_cause() {
        let dir = tempfile::tempdir().expect("temp dir");
        let resolve = |text: &str| {
            fs::write(dir.path().join(FILE), text).expect("written");
            try_component_of(dir.path().to_owned()).map_err(|error| error.to_string())
        };
        let valid = "name = \"mine\"\nworld = \"failure\"\nlang = \"rust\"\n";
        let windows = format!("\u{feff}{}", valid.replace('\n', "\r\n"));
        assert_eq!(resolve(&windows), Ok(dir.path().join("mine.wasm")));
        for (text, place, cause) in [
            (valid.replace("\"rust\"", "\"rust"), "plugin.toml:3", "string"),
            (valid.replace("failure", "falure"), "plugin.toml:2", "falure"),
            (valid.replace("mine", "../mine"), "plugin.toml:1", "lowercase letter"),
            (valid.replace("lang", "lnag"), "plugin.toml:3", "lnag"),
            (format!("{valid}#{}", "x".repeat(1 << 20)), "plugin.toml", "1 MiB"),
        ] {
            let error = resolve(&text).expect_err("invalid");
            assert!(error.contains(place) && error.contains(cause), "{error}");
        }
    }

    #[test]
    fn name_must_suit_crates_and_directories() {
        assert_eq!(name("my-plugin-2"), Ok("my-plugin-2".to_owned()));
        for bad in ["", "2x", "-x", "a/b", "..", "My", "a_b", &"a".repeat(65)] {
            assert!(name(bad).is_err(), "{bad}");
        }
    }
}
