//! Builds JavaScript with `plugins/runtime/js/build.mjs`, and installs a project's npm packages.

use std::fs;
use std::path::Path;

use anyhow::Context as _;
use quorate_node::WitWorld;
use serde_json::Value;

use super::install_if_changed;
use crate::plugin::project::{Project, World};
use crate::plugin::tools::{
    COMPONENTIZE_JS, COMPONENTIZE_JS_BIGINT, CORE_JS, ESBUILD, Tool, program, run,
};

pub(super) fn build(dir: &Path, project: &Project) -> anyhow::Result<()> {
    install_packages(dir)?;
    let mut tools = vec![compiler(dir, project.world)?.install_dir()?];
    if project.world == World::Agent {
        tools.extend([ESBUILD.install_dir()?, CORE_JS.install_dir()?]);
    }
    let path = std::env::join_paths(tools.iter().map(|tool| tool.join("node_modules")));
    run(program("node")
        .args(["target/runtime/build.mjs", project.world.wit(), project.world.export()])
        .arg(project.component())
        .env("NODE_PATH", path.context("the cache directory's path contains a colon")?)
        .current_dir(dir))
}

/// Chooses the compiler by the project's interface. A balancer needs exact hashes, but code that
/// was written for the other interfaces calculates with numbers, and would throw on a `BigInt`.
fn compiler(dir: &Path, world: World) -> anyhow::Result<Tool> {
    if world != World::Balancer {
        return Ok(COMPONENTIZE_JS);
    }

    let interfaces = WitWorld::read(&dir.join("wit"), world.wit())?.interfaces();
    let expects_numbers = interfaces.iter().any(|name| name == "quorate:balancer/balancing@0.1.0");
    Ok(if expects_numbers { COMPONENTIZE_JS } else { COMPONENTIZE_JS_BIGINT })
}

pub(super) fn test(dir: &Path) -> anyhow::Result<()> {
    install_packages(dir)?;
    run(program("node").arg("--test").current_dir(dir))
}

fn install_packages(dir: &Path) -> anyhow::Result<()> {
    let Ok(manifest) = fs::read(dir.join("package.json")) else { return Ok(()) };
    // npm explains what is wrong with an invalid manifest.
    let has_none = serde_json::from_slice::<Value>(&manifest)
        .is_ok_and(|json| json["dependencies"].is_null() && json["devDependencies"].is_null());
    let packages = dir.join("node_modules");
    let is_of_other_manager = packages.exists() && !packages.join(".package-lock.json").exists();
    if has_none || is_of_other_manager {
        return Ok(());
    }
    install_if_changed(dir, &["package.json", "package-lock.json"], &packages, || {
        run(program("npm").args(["install", "--no-fund", "--no-audit"]).current_dir(dir))
    })
}
