//! Builds Python with componentize-py, and installs the packages of `requirements.txt`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::Context as _;
use quorate_node::WitWorld;

use super::{HTTP_WIT, add_http_world, imports_http, install_if_changed, read, remove_dir, write};
use crate::plugin::project::{Project, World};
use crate::plugin::tools::{COMPONENTIZE_PY, program, run};

const REQUIREMENTS: &str = "requirements.txt";
const PACKAGES: &str = "target/packages";
const CONSTRAINTS: &str = "target/constraints.txt";
const COMBINED_WIT: &str = "target/combined.wit";
const COMMON_ARGUMENTS: [&str; 3] = ["--quiet", "--wit-path", "wit"];
const COMMON_TYPES: &str = "quorate:common/types@0.1.0";

/// The version of the interpreter that componentize-py embeds.
const PYTHON_VERSION: &str = "3.14";

/// The arguments of componentize-py that select the world of the interpreter for workers from
/// source. That world includes the runtime's, whose modules get their usual names.
pub(in crate::plugin) fn interpreter_arguments(dir: &Path) -> anyhow::Result<Vec<String>> {
    let mut arguments = Vec::from(COMMON_ARGUMENTS.map(str::to_owned));
    arguments.push(format!("--world={}", World::Agent.wit()));
    arguments.extend(module_names(COMMON_TYPES, &add_http_world(dir)?.interfaces()));
    Ok(arguments)
}

pub(super) fn build(dir: &Path, project: &Project) -> anyhow::Result<()> {
    let world = world_arguments(dir, project.world)?;
    let tool = COMPONENTIZE_PY.install_dir()?;
    let paths = [".", "target/runtime"].into_iter().chain(install_packages(dir)?);
    let entry = match project.world {
        World::Agent => "quorate_agent",
        World::Balancer | World::Failure => project.world.export(),
    };
    run(program(tool.join("bin/componentize-py"))
        .args(COMMON_ARGUMENTS)
        .args(world)
        .args(["componentize", entry, "--output", &project.component()])
        .args(paths.flat_map(|path| ["--python-path", path]))
        .env("PYTHONPATH", tool)
        .current_dir(dir))
}

/// Selects the project's world, with `wasi:http` added if the agent may send requests.
fn world_arguments(dir: &Path, world: World) -> anyhow::Result<Vec<String>> {
    let unchanged = vec![format!("--world={}", world.wit())];
    // componentize-py explains what is wrong with an invalid world.
    let own = WitWorld::read(&dir.join("wit"), world.wit());
    let Some(own) = own.ok().filter(imports_http) else { return Ok(unchanged) };
    let added = add_http_world(dir)?.interfaces();

    // componentize-py renames the modules of interfaces that share a name. A project that imports
    // these parts of WASI itself must keep its names, and has its own client.
    let mut clashing = own.interfaces();
    clashing.retain(|own| added.iter().any(|added| module_name(added) == module_name(own)));
    let [common_types] = &clashing[..] else { return Ok(unchanged) };

    // componentize-py can take two worlds, but panics when it merges these.
    let own = qualified_name(&dir.join("wit"), world)?;
    let includes = format!("include {own}; include quorate:runtime/http;");
    write(&dir.join(COMBINED_WIT), format!("package quorate:build; world all {{ {includes} }}"))?;

    let mut arguments = vec![
        format!("--wit-path={HTTP_WIT}"),
        format!("--wit-path={COMBINED_WIT}"),
        "--world=quorate:build/all".to_owned(),
    ];
    arguments.extend(module_names(common_types, &added));
    Ok(arguments)
}

/// The arguments that keep the modules of the runtime's interfaces apart from the project's.
fn module_names(common_types: &str, of_runtime: &[String]) -> Vec<String> {
    let mut arguments = vec![format!("--import-interface-name={common_types}=types")];
    for interface in of_runtime {
        let module = module_name(interface);
        arguments.push(format!("--import-interface-name={interface}=runtime_{module}"));
    }
    arguments
}

/// Returns `monotonic_clock` for `wasi:clocks/monotonic-clock@0.2.1`.
fn module_name(interface: &str) -> String {
    interface.split(['/', '@']).nth(1).unwrap_or(interface).replace('-', "_")
}

/// Returns a name such as `quorate:workflow/agent@0.1.0`. The package depends on the release that
/// created the project.
fn qualified_name(wit: &Path, world: World) -> anyhow::Result<String> {
    let package = list(wit, "wit")?.iter().find_map(|file| {
        let text = fs::read_to_string(file).ok()?;
        let declared = |line| str::trim(line).strip_prefix("package ")?.split_once(';');
        text.lines().find_map(declared).map(|(name, _rest)| name.trim().to_owned())
    });
    let package = package.context("no file in wit/ has a `package` line")?;

    let (name, version) = package.split_at(package.find('@').unwrap_or(package.len()));
    Ok(format!("{name}/{}{version}", world.wit()))
}

/// Returns the entries of `dir` that have this extension.
fn list(dir: &Path, extension: &str) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    let paths = entries.flatten().map(|entry| entry.path());
    Ok(paths.filter(|path| path.extension().is_some_and(|own| own == extension)).collect())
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
        run(pip(dir, "install")
            .args(["--no-compile", "--target", PACKAGES])
            .args(["--requirement", REQUIREMENTS]))?;
        prefer_pure_wheels(dir)
    })?;
    Ok(Some(PACKAGES))
}

/// Unpacks the pure wheel of the same version over each native package that has one. Asking pip for
/// pure wheels from the start would silently select ancient versions of the others.
///
/// A component ignores native extensions, and many of those packages then fall back to pure Python.
fn prefer_pure_wheels(dir: &Path) -> anyhow::Result<()> {
    // pip creates no folder for an empty list.
    if !dir.join(PACKAGES).exists() {
        return Ok(());
    }

    // As constraints, the requirements keep their index and hashes. Constraints allow no `[extras]`.
    let requirements = String::from_utf8_lossy(&read(&dir.join(REQUIREMENTS))?).into_owned();
    let without_extras = |line: &str| line.split(['[', ']']).step_by(2).collect::<String>() + "\n";
    write(&dir.join(CONSTRAINTS), requirements.lines().map(without_extras).collect::<String>())?;

    let wheels = tempfile::tempdir().context("cannot create a download directory")?;
    for metadata in list(&dir.join(PACKAGES), "dist-info")? {
        let tags = fs::read_to_string(metadata.join("WHEEL")).unwrap_or_default();
        let is_from_index = !metadata.join("direct_url.json").exists();
        if tags.contains("-none-any") || !is_from_index {
            continue;
        }

        // pip fails if there is no pure wheel, which leaves the native one in place.
        let release = metadata.file_stem().unwrap_or_default().to_string_lossy().replace('-', "==");
        pip(dir, "download")
            .args([&release, "--no-deps", "--only-binary=:all:", "--platform=any"])
            .args(["--python-version", PYTHON_VERSION, "--constraint", CONSTRAINTS, "--dest"])
            .arg(wheels.path())
            .output()
            .context("cannot start pip")?;
    }

    for wheel in list(wheels.path(), "whl")? {
        run(program("python3").args(["-m", "zipfile", "-e"]).arg(wheel).arg(dir.join(PACKAGES)))?;
    }
    Ok(())
}

fn pip(dir: &Path, action: &str) -> Command {
    let mut pip = program("python3");
    pip.args(["-m", "pip", action, "--quiet", "--disable-pip-version-check"]).current_dir(dir);
    pip
}
