//! The guests in `plugins/testing/wasi-probe`, built by Rust's own WASI targets at first use.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Module,
    Command,
    Handler,
    Agent,
    Policy,
    Balancer,
    Standard,
    Sockets,
    Traced,
}

impl Probe {
    pub(crate) fn path(self) -> PathBuf {
        static P1: LazyLock<PathBuf> =
            LazyLock::new(|| build("wasm32-wasip1", "--example=command"));
        static P2: LazyLock<PathBuf> = LazyLock::new(|| build("wasm32-wasip2", "--examples"));
        match self {
            Self::Module => P1.join("command.wasm"),
            Self::Command => P2.join("command.wasm"),
            Self::Handler => P2.join("proxy.wasm"),
            Self::Agent => P2.join("agent.wasm"),
            Self::Policy => P2.join("policy.wasm"),
            Self::Standard => P2.join("standard.wasm"),
            Self::Traced => P2.join("traced.wasm"),
            Self::Sockets => P2.join("sockets.wasm"),
            Self::Balancer => P2.join("balancer.wasm"),
        }
    }

    pub(crate) fn bytes(self) -> Vec<u8> {
        std::fs::read(self.path()).unwrap()
    }
}

/// Adds Rust's WASI targets if they are missing. Call it before building anything for them.
///
/// It adds both at once, so that no installation is in progress while `quorate plugin build` runs
/// rustup, which it does without the lock.
pub(crate) fn add_targets() {
    if let Err(message) = super::rust_targets::add(&["wasm32-wasip1", "wasm32-wasip2"]) {
        panic!("{message}");
    }
}

/// The build directory of the built-in plugins, which has the binding generator compiled.
pub(crate) fn build_dir() -> PathBuf {
    super::wit().with_file_name("target/plugins")
}

/// Gives a new Rust project the versions that [`build_dir`] has. `.ci/soak properties` takes the
/// newest instead, as a user does.
pub(crate) fn pin_dependencies(project: &Path) {
    if std::env::var_os("QUORATE_ALL_CASES").is_none() {
        let lock = super::wit().with_file_name("plugins/Cargo.lock");
        std::fs::copy(lock, project.join("Cargo.lock")).unwrap();
    }
}

fn build(target: &str, selection: &str) -> PathBuf {
    add_targets();

    let dir = build_dir();
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args([
        "build",
        "--release",
        "--locked",
        "-p",
        "wasi-probe",
        selection,
        "--target",
        target,
    ]);
    cargo.arg("--target-dir").arg(&dir).current_dir(super::wit().with_file_name("plugins"));
    // Coverage flags of the outer build do not work for WebAssembly.
    cargo.env("CARGO_ENCODED_RUSTFLAGS", "").env_remove("RUSTC_WRAPPER");
    // `.ci/test-runner` sets this variable, and a change of it rebuilds the binding generator.
    cargo.env_remove("RUSTC_BOOTSTRAP");
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    dir.join(target).join("release/examples")
}
