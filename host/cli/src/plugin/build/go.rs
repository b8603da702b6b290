//! Builds Go as a WASI preview 1 library, with wit-bindgen's bindings.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use quorate_node::WitWorld;

use super::{HTTP_WIT, MODULE, add_http_world, imports_http, read, remove_dir, wrap, write};
use crate::output::notice;
use crate::plugin::project::{Project, World};
use crate::plugin::tools::{WIT_BINDGEN, program, run};

const BINDINGS: &str = "target/bindings";
const OVERLAY: &str = "target/overlay.json";

/// For each file that the compiler sees, the file that it reads instead.
type Overlay = BTreeMap<PathBuf, String>;

/// Edits of the standard library, as file, old text and new text. They rename the functions that are
/// replaced in `plugins/runtime/go/_std`. Without them, only `http.DefaultTransport` could be
/// replaced, and a request would block every goroutine and timer.
const STD_EDITS: [(&str, &str, &str); 4] = [
    (
        "runtime/lock_wasip1.go",
        "func beforeIdle(int64, int64) (*g, bool)",
        "func _(int64, int64) (*g, bool)",
    ),
    ("net/dial.go", "func (d *Dialer) DialContext(", "func (d *Dialer) dialInInstance("),
    ("net/net_fake.go", "wrapErr(syscall.ECONNREFUSED)", "&NoSocketsError{}"),
    (
        "net/http/transport.go",
        "func (t *Transport) roundTrip(",
        "func (t *Transport) roundTripOnSocket(",
    ),
];

/// The packages of the standard library that get a file from `_std`.
const STD_ADDITIONS: [(&str, &str); 3] =
    [("runtime", "runtime.go"), ("net", "net.go"), ("net/http", "http.go")];

pub(super) fn build(dir: &Path, project: &Project) -> anyhow::Result<()> {
    // Report a missing Go before the generator is compiled, which takes minutes.
    run(program("go").arg("version"))?;
    let world = WitWorld::read(&dir.join("wit"), project.world.wit())?;
    remove_dir(&dir.join(BINDINGS))?;
    generate(dir, &["wit", "--world", project.world.wit(), "--out-dir", BINDINGS])?;
    let mut overlay = export_overlay(dir, project.world)?;

    let packages = query(dir, &["list", "-e", "-deps", "-buildvcs=false", "."])?;
    let uses = |package| packages.lines().any(|line| line == package);
    let links = tempfile::tempdir().context("cannot create a temporary directory")?;
    let root = links.path().join("go");
    let is_adapted =
        project.world == World::Agent && uses("net") && adapt_std(dir, &root, &mut overlay)?;

    // A vendored project has a copy of the runtime with only the packages that it imports itself.
    let is_vendored = dir.join("vendor/modules.txt").exists();
    let has_http = is_adapted && uses("net/http") && imports_http(&world) && !is_vendored;
    let http = has_http.then(|| add_http_world(dir)).transpose()?;
    if has_http {
        let out = format!("{BINDINGS}/runtime");
        generate(dir, &[HTTP_WIT, "--pkg-name", "wit_component/runtime", "--out-dir", &out])?;
        overlay.insert("wit_http.go".into(), "target/runtime/_std/main.go".to_owned());
    }

    write(&dir.join(OVERLAY), serde_json::json!({ "Replace": overlay }).to_string())?;
    run(go(dir, is_adapted.then_some(&root))
        .args(["build", "-buildmode=c-shared", "-buildvcs=false", "-trimpath", "-ldflags=-s"])
        .args(["-overlay", OVERLAY, "-o", MODULE, "."]))?;

    let mut module = world.embed(read(&dir.join(MODULE))?)?;
    if let Some(http) = http {
        module = http.embed(module)?;
    }
    wrap(&module, &dir.join(project.component()))
}

fn generate(dir: &Path, arguments: &[&str]) -> anyhow::Result<()> {
    let generator = WIT_BINDGEN.install_dir()?.join("bin/wit-bindgen");
    run(program(generator).args(["go", "--quiet"]).args(arguments).current_dir(dir))
}

/// Returns the `go` command of the toolchain in `root`, or else the default one.
fn go(dir: &Path, root: Option<&Path>) -> Command {
    let mut go = program(root.map_or_else(|| "go".into(), |root| root.join("bin/go")));
    go.envs([("GOOS", "wasip1"), ("GOARCH", "wasm")])
        .envs(root.map(|root| ("GOROOT", root)))
        .current_dir(dir);
    go
}

/// Returns the output of a `go` command. If the project is broken, the build will say how.
fn query(dir: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let output = go(dir, None).args(arguments).output().context("cannot start `go`")?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Links the toolchain to `root`, and overlays its standard library there. Returns false if the
/// edits do not fit this version of Go.
fn adapt_std(dir: &Path, root: &Path, overlay: &mut Overlay) -> anyhow::Result<bool> {
    // An overlay cannot name a path in the module cache, where Go keeps downloaded toolchains.
    symlink(query(dir, &["env", "GOROOT"])?, root).context("cannot link to the Go toolchain")?;
    let sources = root.join("src");

    let mut files = Overlay::new();
    for (file, old, new) in STD_EDITS {
        let source = fs::read_to_string(sources.join(file)).unwrap_or_default();
        if !source.contains(old) {
            notice(&format!("cannot adapt this Go's {file}, so net/http will fail; use Go 1.26"));
            return Ok(false);
        }
        let edited = format!("target/_std/{file}");
        write(&dir.join(&edited), source.replace(old, new))?;
        files.insert(sources.join(file), edited);
    }
    for (package, file) in STD_ADDITIONS {
        let added = sources.join(package).join("quorate.go");
        files.insert(added, format!("target/runtime/_std/{file}"));
    }

    overlay.extend(files);
    Ok(true)
}

/// Adds the generated exports to the project's `main` package. The generator expects the author's
/// code in one of its own folders, which would mix sources with build output.
fn export_overlay(dir: &Path, world: World) -> anyhow::Result<Overlay> {
    let package = match world {
        World::Agent => "export_quorate_agent_working",
        World::Balancer => "export_quorate_balancer_balancing",
        World::Failure => "export_quorate_failure_handling",
    };
    let mut files = Overlay::from([
        ("wit_exports.go".into(), format!("{BINDINGS}/wit_exports.go")),
        ("wit_resources.go".into(), format!("{BINDINGS}/{package}/wit_bindings.go")),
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
    Ok(files)
}
