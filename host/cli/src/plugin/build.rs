//! Builds and tests a plugin project with the toolchain of its language.

mod c;
mod go;
mod js;
mod python;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate_node::{WitWorld, componentize};

pub(super) use self::js::{
    STARLINGMONKEY_RUNTIME, node_path, prepare_interpreter as prepare_js_interpreter,
    write_starlingmonkey_runtime,
};
pub(super) use self::python::interpreter_arguments as python_interpreter_arguments;
use super::project::{Lang, Project, World};
use super::templates;
use super::tools::{program, run};
use crate::output::progress::Progress;

/// The linker of this target produces a component.
const RUST_TARGET: &str = "wasm32-wasip2";

/// The core module that the C and Go compilers produce.
const MODULE: &str = "target/module.wasm";

/// The folder of the world `http`, which the Python and Go runtimes import.
const HTTP_WIT: &str = "target/runtime/wasi";

impl World {
    const fn wit(self) -> &'static str {
        match self {
            Self::Balancer => "policy",
            Self::Agent => "agent",
            Self::Failure => "failure-policy",
        }
    }

    /// The interface that a plugin exports; the file that implements it has the same name.
    const fn export(self) -> &'static str {
        match self {
            Self::Balancer => "balancing",
            Self::Agent => "working",
            Self::Failure => "handling",
        }
    }
}

/// Builds the plugin in `dir` and returns the path of its component.
pub(crate) fn build(dir: &Path, project: &Project) -> anyhow::Result<PathBuf> {
    let _progress = Progress::spinner(&format!("building {}", project.name));
    let component = project.component();
    write_runtime(dir, project.lang)?;
    match project.lang {
        Lang::Rust => {
            run(program("rustup").args(["target", "add", RUST_TARGET]).current_dir(dir))?;
            run(program("cargo")
                .args(["build", "--release", "--target", RUST_TARGET, "--target-dir", "target"])
                .current_dir(dir))?;
            let built = format!("{RUST_TARGET}/release/{}.wasm", project.name.replace('-', "_"));
            write(&dir.join(&component), read(&dir.join("target").join(built))?)?;
        }
        Lang::Js | Lang::Ts => js::build(dir, project)?,
        Lang::Python => python::build(dir, project)?,
        Lang::C => c::build(dir, project)?,
        Lang::Go => go::build(dir, project)?,
    }

    if project.weighs_load_only {
        let mut bytes = read(&dir.join(&component))?;
        quorate_node::declare_load_only(&mut bytes);
        write(&dir.join(&component), bytes)?;
    }
    Ok(dir.strip_prefix(".").unwrap_or(dir).join(component))
}

pub(super) fn write_runtime(dir: &Path, lang: Lang) -> anyhow::Result<()> {
    let mut files = templates::runtime(lang).iter();
    files.try_for_each(|(file, text)| write(&dir.join("target/runtime").join(file), text))
}

/// Runs the plugin's own tests, with its language's usual tool.
pub(crate) fn test(dir: &Path, project: &Project) -> anyhow::Result<()> {
    match project.lang {
        Lang::Rust => run(program("cargo").arg("test").current_dir(dir)),
        Lang::Js => js::test(dir),
        Lang::Ts => {
            js::install_packages(dir)?;
            run(program("npm").arg("test").current_dir(dir))
        }
        Lang::Python => python::test(dir),
        Lang::C => c::test(dir, project),
        Lang::Go => run(program("go").args(["test", "./..."]).current_dir(dir)),
    }
}

/// Whether the runtime should add `wasi:http`. An author who has deleted this import expects a
/// component that does not request the grant.
fn imports_http(world: &WitWorld) -> bool {
    world.interfaces().iter().any(|name| name.starts_with("quorate:host/http@"))
}

/// Writes the world `http` into the project, and parses it.
fn add_http_world(dir: &Path) -> anyhow::Result<WitWorld> {
    write(&dir.join(HTTP_WIT).join("http.wit"), templates::HTTP_WORLD)?;
    Ok(WitWorld::read(&dir.join(HTTP_WIT), "http")?)
}

/// Runs `install`, unless it has already filled `packages` from the same `manifests`.
fn install_if_changed(
    dir: &Path,
    manifests: &[&str],
    packages: &Path,
    install: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let contents = || -> Vec<u8> {
        manifests.iter().flat_map(|file| fs::read(dir.join(file)).unwrap_or_default()).collect()
    };
    let stamp = packages.join(".quorate-installed");
    if fs::read(&stamp).is_ok_and(|installed| installed == contents()) {
        return Ok(());
    }
    install()?;
    write(&stamp, contents())
}

fn wrap(module: &[u8], component: &Path) -> anyhow::Result<()> {
    write(component, componentize(module)?)
}

pub(super) fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}

/// Writes a file, and creates its directory if necessary.
pub(crate) fn write(file: &Path, contents: impl AsRef<[u8]>) -> anyhow::Result<()> {
    file.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| fs::write(file, contents))
        .with_context(|| format!("cannot write {}", file.display()))
}

fn remove_dir(dir: &Path) -> anyhow::Result<()> {
    if !dir.exists() {
        return Ok(());
    }
    fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_are_installed_again_only_after_a_change_or_failure() {
        let dir = tempfile::tempdir().expect("temp dir");
        let installs = |manifest: &str, succeeds: bool| {
            write(&dir.path().join("list"), manifest).expect("written");
            let mut has_run = false;
            let result = install_if_changed(dir.path(), &["list"], &dir.path().join("out"), || {
                has_run = true;
                succeeds.then_some(()).context("offline")
            });
            assert_eq!(result.is_ok(), succeeds);
            has_run
        };
        let runs = [("a", false), ("a", true), ("a", true), ("b", true)];
        assert_eq!(
            runs.map(|(list, succeeds)| installs(list, succeeds)),
            [true, true, false, true]
        );
    }
}
