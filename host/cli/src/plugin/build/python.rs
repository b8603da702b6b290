//! Builds Python with componentize-py, and installs the packages of `requirements.txt`.

use std::env;
use std::path::{Path, PathBuf};

use super::{install_if_changed, remove_dir};
use crate::plugin::project::{Project, World};
use crate::plugin::tools::{COMPONENTIZE_PY, program, run};

const REQUIREMENTS: &str = "requirements.txt";
const PACKAGES: &str = "target/packages";

pub(super) fn build(dir: &Path, project: &Project) -> anyhow::Result<()> {
    let tool = COMPONENTIZE_PY.install_dir()?;
    let paths = [".", "target/runtime"].into_iter().chain(install_packages(dir)?);
    let entry = match project.world {
        World::Agent => "quorate_agent",
        World::Balancer | World::Failure => project.world.export(),
    };
    run(program(tool.join("bin/componentize-py"))
        .args(["--quiet", "--wit-path", "wit", "--world", project.world.wit()])
        .args(["componentize", entry, "--output", &project.component()])
        .args(paths.flat_map(|path| ["--python-path", path]))
        .env("PYTHONPATH", tool)
        .current_dir(dir))
}

pub(super) fn test(dir: &Path) -> anyhow::Result<()> {
    let mut python = program("python3");
    if let Some(packages) = install_packages(dir)? {
        let inherited = env::var_os("PYTHONPATH").unwrap_or_default();
        let paths = env::split_paths(&inherited).chain([PathBuf::from(packages)]);
        python.env("PYTHONPATH", env::join_paths(paths)?);
    }
    run(python.args(["-m", "unittest"]).current_dir(dir))
}

/// Returns the folder of the packages, if the project has any.
fn install_packages(dir: &Path) -> anyhow::Result<Option<&'static str>> {
    if !dir.join(REQUIREMENTS).exists() {
        return Ok(None);
    }
    install_if_changed(dir, &[REQUIREMENTS], &dir.join(PACKAGES), || {
        remove_dir(&dir.join(PACKAGES))?;
        // A component ignores native extensions. Many packages then fall back to pure Python.
        run(program("python3")
            .args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"])
            .args(["--no-compile", "--target", PACKAGES, "--requirement", REQUIREMENTS])
            .current_dir(dir))
    })?;
    Ok(Some(PACKAGES))
}
