//! Builds the built-in components from `plugins/`.
//!
//! The plugins are a separate workspace with another target, so this script runs a nested cargo.
//! The nested build must not inherit the outer build's settings (clippy and llvm-cov wrappers,
//! profile overrides, flags), and needs its own target directory because the outer cargo holds the
//! lock on the main one. Modules are wrapped into components here, so no binary is committed and no
//! extra tool is needed.
//!
//! Components are identified by digest, so local paths are remapped to make the build reproducible.

mod rust_targets;

use std::env;
use std::error::Error;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const GUEST_TARGET: &str = "wasm32-unknown-unknown";

/// Folders in `plugins/`, each named after its package. Each becomes `OUT_DIR/<package>.wasm`.
const PLUGINS: [&str; 29] = [
    "round-robin",
    "least-used",
    "load-aware",
    "peak-ewma",
    "weighted",
    "least-connections",
    "prequal",
    "bounded-hash",
    "prefix-cache",
    "zone",
    "softmax",
    "q-learning",
    "bandit",
    "standard",
    "fixed-retry",
    "adaptive-retry",
    "code-indexer",
    "code-searcher",
    "dev-echo",
    "examples/by-model/rust",
    "examples/own-first/rust",
    "examples/reserved/rust",
    "testing/actions-probe",
    "testing/always-fails",
    "testing/cluster-probe",
    "testing/fragile",
    "testing/misbehaving",
    "testing/session-probe",
    "testing/workflow-probe",
];

fn packages() -> impl Iterator<Item = &'static str> {
    PLUGINS.into_iter().map(|folder| folder.split('/').nth(1).unwrap_or(folder))
}

fn main() -> ExitCode {
    println!("cargo::rustc-check-cfg=cfg(instrumented)");

    match build() {
        Ok(()) => ExitCode::SUCCESS,
        // Returning the error from `main` would print it with escaped newlines.
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn build() -> Result<(), Box<dyn Error>> {
    let out_dir = PathBuf::from(needed("OUT_DIR")?);
    let root = PathBuf::from(needed("CARGO_MANIFEST_DIR")?).join("../../..").canonicalize()?;
    watch(&root);
    rust_targets::add(&[GUEST_TARGET])?;
    let target_dir = guest_target_dir(&out_dir);
    build_guests(&root, &target_dir)?;
    for name in packages() {
        let module = format!("{GUEST_TARGET}/release/{}.wasm", name.replace('-', "_"));
        let component = componentize(&fs::read(target_dir.join(module))?)
            .map_err(|why| format!("cannot wrap plugin {name} as a component: {why}"))?;
        fs::write(out_dir.join(format!("{name}.wasm")), component)?;
    }
    Ok(())
}

fn watch(root: &Path) {
    let plugins = root.join("plugins");
    let mut watched =
        vec![root.join("wit"), plugins.join("Cargo.toml"), plugins.join("Cargo.lock")];
    for package in PLUGINS.iter().chain(&["sdk", "code-index-format"]) {
        watched.push(plugins.join(package).join("src"));
        watched.push(plugins.join(package).join("Cargo.toml"));
    }
    for path in watched {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}

/// Returns `plugins` inside the outer target directory, which cargo marks with `CACHEDIR.TAG`. All
/// profiles share it, because plugins are always built the same way.
fn guest_target_dir(out_dir: &Path) -> PathBuf {
    let tagged = out_dir.ancestors().find(|folder| folder.join("CACHEDIR.TAG").is_file());
    tagged.unwrap_or(out_dir).join("plugins")
}

fn build_guests(root: &Path, target_dir: &Path) -> Result<(), Box<dyn Error>> {
    let mut cargo = Command::new(needed("CARGO")?);
    for (name, _) in env::vars_os() {
        if belongs_to_outer_build(&name) {
            cargo.env_remove(name);
        }
    }
    cargo
        .args(["build", "--release", "--locked", "--target", GUEST_TARGET])
        .arg("--manifest-path")
        .arg(root.join("plugins/Cargo.toml"))
        .arg("--target-dir")
        .arg(target_dir)
        .args(packages().flat_map(|name| ["--package", name]))
        .env("CARGO_ENCODED_RUSTFLAGS", guest_flags(root))
        .current_dir(root.join("plugins"));
    let status = cargo.status()?;
    if !status.success() {
        return Err(format!("building the plugins failed: {cargo:?} ended with {status}").into());
    }
    Ok(())
}

/// Whether cargo, clippy or llvm-cov set this variable for the outer build. Cargo's home, registry
/// and jobserver settings are inherited.
fn belongs_to_outer_build(name: &OsString) -> bool {
    let Some(name) = name.to_str() else { return false };
    let kept = ["CARGO_HOME", "CARGO_MAKEFLAGS", "CARGO_TERM_COLOR"].contains(&name)
        || ["CARGO_NET_", "CARGO_HTTP_", "CARGO_REGISTR", "CARGO_SOURCE_"]
            .iter()
            .any(|prefix| name.starts_with(prefix));
    let outer = ["CARGO", "RUSTC", "RUSTDOC", "RUSTFLAGS", "CLIPPY_", "LLVM_PROFILE_FILE"];
    !kept && outer.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns rustc flags in cargo's encoding. They override the user's cargo configuration.
fn guest_flags(root: &Path) -> String {
    let home = env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| env::home_dir().map(|home| home.join(".cargo")));
    let mut flags = vec![format!("--remap-path-prefix={}=quorate", root.display())];
    if let Some(home) = home {
        flags.push(format!("--remap-path-prefix={}=cargo", home.display()));
    }
    flags.join("\u{1f}")
}

/// Wraps a core module as a component, using the world that wit-bindgen embedded in it.
fn componentize(module: &[u8]) -> Result<Vec<u8>, String> {
    wit_component::ComponentEncoder::default()
        .validate(true)
        .module(module)
        .and_then(|mut encoder| encoder.encode())
        .map_err(|error| format!("{error:#}"))
}

fn needed(name: &str) -> Result<OsString, String> {
    env::var_os(name).ok_or_else(|| format!("cargo did not set {name}"))
}
