//! Builds and tests a plugin project with the toolchain of its language.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate_node::componentize;

use super::project::{Lang, Project, World};
use super::tools::{C_BINDINGS, COMPONENTIZE_JS, COMPONENTIZE_PY, ZIG, program, run};
use crate::output::progress::Progress;

/// A target without WASI, so that a plugin can import only its WIT interfaces.
const RUST_TARGET: &str = "wasm32-unknown-unknown";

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

/// Short interface names, so that C code calls `log_write` instead of `quorate_host_log_write`.
const C_NAMES: [(World, &str); 17] = [
    (World::Balancer, "quorate:common/types@0.1.0=types"),
    (World::Balancer, "quorate:balancer/balancing@0.1.0=balancing"),
    (World::Agent, "quorate:common/types@0.1.0=types"),
    (World::Agent, "quorate:host/log@0.1.0=log"),
    (World::Agent, "quorate:host/clock@0.1.0=clock"),
    (World::Agent, "quorate:host/random@0.1.0=random"),
    (World::Agent, "quorate:host/blobs@0.1.0=blobs"),
    (World::Agent, "quorate:host/keys@0.1.0=keys"),
    (World::Agent, "quorate:host/calls@0.1.0=calls"),
    (World::Agent, "quorate:host/output@0.1.0=output"),
    (World::Agent, "quorate:host/http@0.1.0=http"),
    (World::Agent, "quorate:cluster/swarms@0.1.0=swarms"),
    (World::Agent, "quorate:cluster/registry@0.1.0=registry"),
    (World::Agent, "quorate:cluster/gossip@0.1.0=gossip"),
    (World::Agent, "quorate:agent/working@0.1.0=working"),
    (World::Failure, "quorate:common/types@0.1.0=types"),
    (World::Failure, "quorate:failure/handling@0.1.0=handling"),
];

/// Builds the plugin in `dir` and returns the path of its component.
pub(crate) fn build(dir: &Path, project: &Project) -> anyhow::Result<PathBuf> {
    let _progress = Progress::spinner(&format!("building {}", project.name));
    let component = project.component();
    match project.lang {
        Lang::Rust => {
            run(program("rustup").args(["target", "add", RUST_TARGET]).current_dir(dir))?;
            run(program("cargo")
                .args(["build", "--release", "--target", RUST_TARGET, "--target-dir", "target"])
                .current_dir(dir))?;
            let module = format!("{RUST_TARGET}/release/{}.wasm", project.name.replace('-', "_"));
            wrap(&dir.join("target").join(module), &dir.join(&component))?;
        }
        Lang::Js => run(program("node")
            .arg(COMPONENTIZE_JS.install_dir()?.join("node_modules/componentize-qjs/cli.mjs"))
            .args(["--wit", "wit", "--world", project.world.wit()])
            .args(["--js", &format!("{}.js", project.world.export())])
            .args(["--sync", "--opt-size", "--stub-wasi", "--output", &component])
            .current_dir(dir))?,
        Lang::Python => {
            let tool = COMPONENTIZE_PY.install_dir()?;
            run(program(tool.join("bin/componentize-py"))
                .args(["--quiet", "--wit-path", "wit", "--world", project.world.wit()])
                .args(["componentize", "--stub-wasi", project.world.export()])
                .args(["--output", &component])
                .env("PYTHONPATH", tool)
                .current_dir(dir))?;
        }
        Lang::C => {
            let (generator, zig) = (C_BINDINGS.install_dir()?, ZIG.install_dir()?);
            let world = project.world.wit();
            let stem = world.replace('-', "_");
            // The generator warns about a name that the project's WIT does not have.
            let has_cluster = dir.join("wit/cluster.wit").exists();
            let names = C_NAMES.iter().filter(|(world, name)| {
                *world == project.world && (has_cluster || !name.starts_with("quorate:cluster/"))
            });
            run(program(generator.join("bin/wit-bindgen"))
                .args(["c", "wit", "--world", world, "--out-dir", "target"])
                .args(names.flat_map(|(_world, name)| ["--rename", name]))
                .current_dir(dir))?;
            run(program(zig.join("ziglang/zig"))
                .args(["cc", "-target", "wasm32-wasi", "-mexec-model=reactor", "-O2", "-s"])
                // Zig's default stack is larger than a policy's memory limit.
                .arg("-Wl,-z,stack-size=65536")
                .args(["-Itarget", "-o", "target/module.wasm"])
                .args([format!("target/{stem}.c"), format!("target/{stem}_component_type.o")])
                .args(sources(dir, |stem| !stem.starts_with("test_"))?)
                .env("ZIG_GLOBAL_CACHE_DIR", zig.join("cache"))
                .env("ZIG_LOCAL_CACHE_DIR", zig.join("cache"))
                .current_dir(dir))?;
            wrap(&dir.join("target/module.wasm"), &dir.join(&component))?;
        }
    }
    Ok(dir.strip_prefix(".").unwrap_or(dir).join(component))
}

/// Runs the plugin's own tests, with its language's usual tool.
pub(crate) fn test(dir: &Path, project: &Project) -> anyhow::Result<()> {
    match project.lang {
        Lang::Rust => run(program("cargo").arg("test").current_dir(dir)),
        Lang::Js => run(program("node").arg("--test").current_dir(dir)),
        Lang::Python => run(program("python3").args(["-m", "unittest"]).current_dir(dir)),
        Lang::C => {
            let target = dir.join("target");
            fs::create_dir_all(&target).context("cannot create the `target` directory")?;
            // The file with the exports needs a node to link against; the rest runs natively.
            run(program("cc")
                .args(["-Wall", "-o", "target/test"])
                .args(sources(dir, |stem| stem != project.world.export())?)
                .current_dir(dir))?;
            run(&mut program(target.canonicalize()?.join("test")))
        }
    }
}

fn wrap(module: &Path, component: &Path) -> anyhow::Result<()> {
    let bytes = fs::read(module).with_context(|| format!("cannot read {}", module.display()))?;
    fs::write(component, componentize(&bytes)?)
        .with_context(|| format!("cannot write {}", component.display()))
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
