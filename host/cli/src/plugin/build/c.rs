//! Builds C with wit-bindgen's bindings and Zig's compiler.

use std::fs;
use std::path::Path;

use anyhow::Context as _;

use super::{MODULE, read, wrap};
use crate::plugin::project::{Project, World};
use crate::plugin::tools::{WIT_BINDGEN, ZIG, program, run};

pub(super) fn build(dir: &Path, project: &Project) -> anyhow::Result<()> {
    let (generator, zig) = (WIT_BINDGEN.install_dir()?, ZIG.install_dir()?);
    let world = project.world.wit();
    let stem = world.replace('-', "_");
    let interfaces = quorate_node::WitWorld::read(&dir.join("wit"), world)?.interfaces();
    run(program(generator.join("bin/wit-bindgen"))
        .args(["c", "wit", "--world", world, "--out-dir", "target"])
        .args(interfaces.iter().filter_map(|interface| rename(interface)))
        .current_dir(dir))?;
    run(program(zig.join("ziglang/zig"))
        .args(["cc", "-target", "wasm32-wasi", "-mexec-model=reactor", "-O2", "-s"])
        // Zig turns `assert` off when it optimises.
        .arg("-UNDEBUG")
        // Zig's default stack is larger than a policy's memory limit.
        .arg("-Wl,-z,stack-size=65536")
        .args(["-Itarget", "-o", MODULE])
        .args([format!("target/{stem}.c"), format!("target/{stem}_component_type.o")])
        .args((project.world == World::Agent).then_some("target/runtime/start.c"))
        .args(sources(dir, |stem| !stem.starts_with("test_"))?)
        .env("ZIG_GLOBAL_CACHE_DIR", zig.join("cache"))
        .env("ZIG_LOCAL_CACHE_DIR", zig.join("cache"))
        .current_dir(dir))?;
    wrap(&read(&dir.join(MODULE))?, &dir.join(project.component()))
}

pub(super) fn test(dir: &Path, project: &Project) -> anyhow::Result<()> {
    let target = dir.join("target");
    fs::create_dir_all(&target).context("cannot create the `target` directory")?;
    // The file with the exports needs a node to link against; the rest runs natively.
    run(program("cc")
        .args(["-Wall", "-o", "target/test"])
        .args(sources(dir, |stem| stem != project.world.export())?)
        .arg("-lm")
        .current_dir(dir))?;
    run(&mut program(target.canonicalize()?.join("test")))
}

/// Shortens our interfaces' names, so that C code calls `log_write`, not `quorate_host_log_write`.
fn rename(interface: &str) -> Option<String> {
    let short = interface.strip_prefix("quorate:")?.split(['/', '@']).nth(1)?;
    Some(format!("--rename={interface}={short}"))
}

fn sources(dir: &Path, filter: impl Fn(&str) -> bool) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.strip_suffix(".c").is_some_and(&filter) {
            found.push(name);
        }
    }
    found.sort();
    Ok(found)
}
