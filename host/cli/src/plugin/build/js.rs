//! Builds JavaScript with `plugins/runtime/js/build.mjs`, and installs a project's npm packages.

use std::ffi::OsString;
use std::fs;
use std::path::Path;

use anyhow::Context as _;
use quorate_node::WitWorld;
use quorate_types::parse;
use serde::Deserialize;
use serde_json::Value;

use super::{install_if_changed, write};
use crate::exit::{Exit, fatal};
use crate::plugin::project::{Project, World};
use crate::plugin::tools::{
    COMPONENTIZE_JS, COMPONENTIZE_JS_BIGINT, CORE_JS, ESBUILD, STARLINGMONKEY, Tool, program, run,
};

const MANIFESTS: [&str; 2] = ["package.json", "package-lock.json"];

/// The runtime files that only [`Engine::StarlingMonkey`] needs.
pub(in crate::plugin) const STARLINGMONKEY_RUNTIME: [(&str, &str); 7] = [
    ("agent.js", include_str!("../../../../../plugins/runtime/js/starlingmonkey/agent.js")),
    ("bodies.js", include_str!("../../../../../plugins/runtime/js/starlingmonkey/bodies.js")),
    (
        "event-loop.js",
        include_str!("../../../../../plugins/runtime/js/starlingmonkey/event-loop.js"),
    ),
    ("exchange.js", include_str!("../../../../../plugins/runtime/js/starlingmonkey/exchange.js")),
    ("fetch.js", include_str!("../../../../../plugins/runtime/js/starlingmonkey/fetch.js")),
    ("globals.js", include_str!("../../../../../plugins/runtime/js/starlingmonkey/globals.js")),
    ("http.wit", crate::plugin::templates::HTTP_WORLD),
];

/// The `quorate` object of a project's `package.json`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    #[serde(default)]
    engine: Engine,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Engine {
    /// The default, because projects that name no engine expect a `u64` to be a number.
    #[default]
    QuickJs,
    /// jco's engine, which has streams and a concurrent `fetch`.
    StarlingMonkey,
}

impl Engine {
    fn of(dir: &Path) -> anyhow::Result<Self> {
        let Ok(bytes) = fs::read(dir.join("package.json")) else {
            return Ok(Self::default());
        };
        let text = parse::text(&bytes).context("invalid package.json")?;
        let manifest: Value = serde_json::from_str(&text).context("invalid package.json")?;
        let Some(settings) = manifest.get("quorate") else { return Ok(Self::default()) };

        let settings =
            Settings::deserialize(settings).context("invalid `quorate` in package.json")?;
        Ok(settings.engine)
    }

    const fn name(self) -> &'static str {
        match self {
            Self::QuickJs => "quickjs",
            Self::StarlingMonkey => "starlingmonkey",
        }
    }
}

pub(super) fn build(dir: &Path, project: &Project) -> anyhow::Result<()> {
    install_packages(dir)?;

    let engine = Engine::of(dir)?;
    let tools = match (engine, project.world) {
        (Engine::QuickJs, World::Agent) => vec![COMPONENTIZE_JS, ESBUILD, CORE_JS],
        (Engine::QuickJs, World::Balancer | World::Failure) => vec![compiler(dir, project.world)?],
        (Engine::StarlingMonkey, World::Agent) => {
            write_starlingmonkey_runtime(dir)?;
            vec![STARLINGMONKEY, ESBUILD]
        }
        (Engine::StarlingMonkey, World::Balancer | World::Failure) => {
            let message = "only an agent can use the engine `starlingmonkey`".to_owned();
            return Err(fatal(Exit::Failed, message, "remove `engine` from package.json"));
        }
    };

    run(program("node")
        .args(["target/runtime/build.mjs", project.world.wit(), project.world.export()])
        .arg(project.component())
        .arg(engine.name())
        .env("NODE_PATH", node_path(&tools)?)
        .current_dir(dir))
}

pub(in crate::plugin) fn write_starlingmonkey_runtime(dir: &Path) -> anyhow::Result<()> {
    let folder = dir.join("target/runtime/starlingmonkey");
    STARLINGMONKEY_RUNTIME.iter().try_for_each(|(file, text)| write(&folder.join(file), text))
}

/// Installs the tools, and returns the `NODE_PATH` with which Node.js finds them.
pub(in crate::plugin) fn node_path(tools: &[Tool]) -> anyhow::Result<OsString> {
    let folders = tools.iter().map(|tool| Ok(tool.install_dir()?.join("node_modules")));
    let folders = folders.collect::<anyhow::Result<Vec<_>>>()?;
    std::env::join_paths(folders).context("the cache directory's path contains a colon")
}

/// Installs the packages and the tools of the interpreter for workers from source. Returns the
/// `NODE_PATH` of its scripts.
pub(in crate::plugin) fn prepare_interpreter(dir: &Path) -> anyhow::Result<OsString> {
    install_if_changed(dir, &MANIFESTS, &dir.join("node_modules"), || {
        let is_locked = dir.join("package-lock.json").exists();
        let action = if is_locked { &["ci"][..] } else { &["install", "--no-package-lock"] };
        // The user's `NODE_ENV` may be `production`, which would leave out the build's packages.
        let options = ["--include=dev", "--no-fund", "--no-audit", "--loglevel=error"];
        run(program("npm").args(action).args(options).current_dir(dir))
    })?;
    node_path(&[STARLINGMONKEY, ESBUILD])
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

pub(super) fn install_packages(dir: &Path) -> anyhow::Result<()> {
    let Ok(manifest) = fs::read(dir.join("package.json")) else { return Ok(()) };
    // npm explains what is wrong with an invalid manifest.
    let has_none = serde_json::from_slice::<Value>(&manifest)
        .is_ok_and(|json| json["dependencies"].is_null() && json["devDependencies"].is_null());
    let packages = dir.join("node_modules");
    let is_of_other_manager = packages.exists() && !packages.join(".package-lock.json").exists();
    if has_none || is_of_other_manager {
        return Ok(());
    }
    install_if_changed(dir, &MANIFESTS, &packages, || {
        run(program("npm").args(["install", "--no-fund", "--no-audit"]).current_dir(dir))
    })
}
