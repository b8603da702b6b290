//! Adds Rust's WebAssembly targets, for the build script and for the tests that build guests.
//!
//! `rust-toolchain.toml` lists them, but rustup ignores that list if automatic installation is off,
//! or if the toolchain is selected in another way.

use std::env;
use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

/// Installs the targets that are missing. The error gives the command that installs them.
pub(crate) fn add(targets: &[&str]) -> Result<(), String> {
    let rustlib = sysroot()?.join("lib/rustlib");
    // rustup has no lock of its own, and a target's folder appears before it is complete. Without
    // the lock, as on some network file systems, only concurrent first runs can fail.
    let _lock = File::open(&rustlib).ok().filter(|folder| folder.lock().is_ok());

    let is_installed = |target: &&str| rustlib.join(target).join("lib").is_dir();
    let missing: Vec<&str> = targets.iter().copied().filter(|it| !is_installed(it)).collect();
    if missing.is_empty() {
        return Ok(());
    }

    // Under rustup, this variable names the toolchain that runs this build.
    let toolchain = env::var("RUSTUP_TOOLCHAIN").ok();
    let mut arguments = vec!["target", "add"];
    arguments.extend(&missing);
    if let Some(toolchain) = &toolchain {
        arguments.extend(["--toolchain", toolchain]);
    }
    let why = match Command::new("rustup").args(&arguments).output() {
        Ok(_) if missing.iter().all(is_installed) => return Ok(()),
        Ok(output) => {
            let printed = String::from_utf8_lossy(&output.stderr);
            format!("rustup ended with {}: {}", output.status, printed.trim())
        }
        Err(error) => format!("rustup could not be started ({error})"),
    };

    Err(format!(
        "Rust's standard library for {missing} is missing under {rustlib} and could not be added: \
         {why}\n\
         Components are built with it. With a network, type\n\n    \
         rustup {arguments}\n\n\
         and try again. Without rustup, install your system's package of that library, of the \
         same version as rustc.",
        missing = missing.join(" and "),
        rustlib = rustlib.display(),
        arguments = arguments.join(" "),
    ))
}

fn sysroot() -> Result<PathBuf, String> {
    // Cargo sets the variable for build scripts, but not for tests.
    let rustc = env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let output = Command::new(rustc).args(["--print", "sysroot"]).output();
    let output = output.map_err(|error| format!("cannot run rustc: {error}"))?;
    if !output.status.success() {
        let printed = String::from_utf8_lossy(&output.stderr);
        return Err(format!("`rustc --print sysroot` failed: {}", printed.trim()));
    }
    Ok(PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()))
}
