//! Builds Go as a WASI preview 1 library, with wit-bindgen's bindings.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context as _;
use quorate_node::WitWorld;

use super::{MODULE, read, remove_dir, wrap, write};
use crate::plugin::project::{Project, World};
use crate::plugin::tools::{WIT_BINDGEN, program, run};

const BINDINGS: &str = "target/bindings";
const OVERLAY: &str = "target/overlay.json";

pub(super) fn build(dir: &Path, project: &Project) -> anyhow::Result<()> {
    // Report a missing Go before the generator is compiled, which takes minutes.
    run(program("go").arg("version"))?;
    let world = WitWorld::read(&dir.join("wit"), project.world.wit())?;
    remove_dir(&dir.join(BINDINGS))?;
    run(program(WIT_BINDGEN.install_dir()?.join("bin/wit-bindgen"))
        .args(["go", "wit", "--quiet", "--world", project.world.wit(), "--out-dir", BINDINGS])
        .current_dir(dir))?;
    write_overlay(dir, project.world)?;
    run(program("go")
        .args(["build", "-buildmode=c-shared", "-buildvcs=false", "-trimpath", "-ldflags=-s"])
        .args(["-overlay", OVERLAY, "-o", MODULE, "."])
        .envs([("GOOS", "wasip1"), ("GOARCH", "wasm")])
        .current_dir(dir))?;
    wrap(&world.embed(read(&dir.join(MODULE))?)?, &dir.join(project.component()))
}

/// Adds the generated exports to the project's `main` package. The generator expects the author's
/// code in one of its own folders, which would mix sources with build output.
fn write_overlay(dir: &Path, world: World) -> anyhow::Result<()> {
    let package = match world {
        World::Agent => "export_quorate_agent_working",
        World::Balancer => "export_quorate_balancer_balancing",
        World::Failure => "export_quorate_failure_handling",
    };
    let mut files = BTreeMap::from([
        ("wit_exports.go", format!("{BINDINGS}/wit_exports.go")),
        ("wit_resources.go", format!("{BINDINGS}/{package}/wit_bindings.go")),
    ]);
    files.retain(|_name, file| dir.join(file).exists());
    for file in files.values().map(|file| dir.join(file)) {
        let source = String::from_utf8(read(&file)?)
            .context("the generated bindings are not UTF-8")?
            .replace(&format!("package {package}"), "package main")
            .replace(&format!("\"wit_component/{package}\""), "")
            .replace(&format!("{package}."), "");
        write(&file, source)?;
    }
    write(&dir.join(OVERLAY), serde_json::json!({ "Replace": files }).to_string())
}
