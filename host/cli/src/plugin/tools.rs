//! Runs the external tools that build plugins. Some must be installed; the others are downloaded
//! once, at a pinned version, into the user's cache.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, BufRead as _, BufReader, ErrorKind, stderr};
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};

use anyhow::Context as _;
use etcetera::base_strategy::{BaseStrategy as _, Xdg};

use crate::exit::{Exit, fatal};
use crate::output::{notice, notices_have_colour, pass_on, progress};

/// A downloaded tool, pinned to the version that the templates are tested with.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tool {
    name: &'static str,
    version: &'static str,
    source: ToolSource,
}

#[derive(Clone, Copy, Debug)]
enum ToolSource {
    /// Compiled locally, with only these features.
    Crates(&'static str),
    /// Installed together with these packages, which pin its loose dependencies.
    Npm(&'static [&'static str]),
    PyPi,
}

/// Compiles JavaScript to a component that embeds QuickJS.
pub(super) const COMPONENTIZE_JS: Tool =
    Tool { name: "componentize-qjs", version: "0.4.5", source: ToolSource::Npm(&[]) };
/// Like [`COMPONENTIZE_JS`], but a 64-bit integer is an exact `BigInt` instead of a number.
pub(super) const COMPONENTIZE_JS_BIGINT: Tool =
    Tool { name: "componentize-qjs", version: "0.5.0", source: ToolSource::Npm(&[]) };
/// Compiles JavaScript to a component that embeds jco's engine. It uses whichever WASI shim jco
/// brings, and cannot read files with the latest one.
pub(super) const STARLINGMONKEY: Tool = Tool {
    name: "@bytecodealliance/componentize-js",
    version: "0.23.0",
    source: ToolSource::Npm(&[
        "@bytecodealliance/jco@1.17.9",
        "@bytecodealliance/preview2-shim@0.17.9",
    ]),
};
/// Bundles a JavaScript agent with its npm packages.
pub(super) const ESBUILD: Tool =
    Tool { name: "esbuild", version: "0.28.2", source: ToolSource::Npm(&[]) };
/// Standard APIs that QuickJS lacks, such as `URL`.
pub(super) const CORE_JS: Tool =
    Tool { name: "core-js", version: "3.52.0", source: ToolSource::Npm(&[]) };
/// Parses the code that the JavaScript runner gets.
pub(super) const ACORN: Tool =
    Tool { name: "acorn", version: "8.19.2", source: ToolSource::Npm(&[]) };
/// Node's own formatting for `console.log`.
pub(super) const NODE_INSPECT: Tool =
    Tool { name: "node-inspect-extracted", version: "3.3.4", source: ToolSource::Npm(&[]) };
/// Assembles WebAssembly's text format for a Python script.
pub(super) const WASMTIME_PY: Tool =
    Tool { name: "wasmtime", version: "51.0.0", source: ToolSource::PyPi };
/// Compiles Python to a component that embeds CPython.
pub(super) const COMPONENTIZE_PY: Tool =
    Tool { name: "componentize-py", version: "0.25.1", source: ToolSource::PyPi };
/// Generates the bindings for C and Go.
pub(super) const WIT_BINDGEN: Tool =
    Tool { name: "wit-bindgen-cli", version: "0.63.0", source: ToolSource::Crates("c,go") };
/// A C compiler with a C library for WebAssembly.
pub(super) const ZIG: Tool = Tool { name: "ziglang", version: "0.17.1", source: ToolSource::PyPi };

impl Tool {
    /// Returns the tool's directory, downloading the tool on first use.
    pub(super) fn install_dir(self) -> anyhow::Result<PathBuf> {
        let Self { name, version, source } = self;
        let cache = cache()?.join("tools");
        let dir = cache.join(match source {
            ToolSource::Crates(features) => {
                format!("{name}-{version}-{}", features.replace(',', "-"))
            }
            ToolSource::Npm(_) | ToolSource::PyPi => {
                let unscoped = name.rsplit('/').next().unwrap_or(name);
                format!("{unscoped}-{version}")
            }
        });
        if dir.is_dir() {
            return Ok(dir);
        }
        notice(&format!("downloading {name} {version} to {} (first use only)", dir.display()));
        fs::create_dir_all(&cache).with_context(|| format!("cannot create {}", cache.display()))?;
        // Install under a temporary name, so that a partial download is never used.
        let staging = tempfile::tempdir_in(&cache).context("cannot create a download directory")?;
        match source {
            ToolSource::Crates(features) => run(program("cargo")
                .args(["install", "--quiet", "--locked", "--debug", name, "--version", version])
                .args(["--no-default-features", "--features", features, "--root"])
                .arg(staging.path()))?,
            ToolSource::Npm(pins) => run(program("npm")
                .args(["install", "--no-fund", "--no-audit", "--loglevel=error", "--prefix"])
                .arg(staging.path())
                .args(pins)
                .arg(format!("{name}@{version}")))?,
            ToolSource::PyPi => run(program("python3")
                .args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"])
                .args(["--no-deps", "--target"])
                .arg(staging.path())
                .arg(format!("{name}=={version}")))?,
        }
        match fs::rename(staging.path(), &dir) {
            // A concurrent build installed the tool first.
            Err(_occupied) if dir.is_dir() => {}
            renamed => renamed.with_context(|| format!("cannot create {}", dir.display()))?,
        }
        Ok(dir)
    }
}

/// The user's cache.
pub(super) fn cache() -> anyhow::Result<PathBuf> {
    let folders = Xdg::new().context("cannot locate the cache: set HOME")?;
    Ok(folders.cache_dir().join("quorate"))
}

pub(super) fn program(name: impl AsRef<OsStr>) -> Command {
    Command::new(name)
}

/// The first number of the installed Node.js's version, if it runs.
pub(super) fn node_major_version() -> Option<u32> {
    let output = program("node").arg("--version").output().ok()?;
    let version = String::from_utf8(output.stdout).ok()?;
    version.strip_prefix('v')?.split('.').next()?.parse().ok()
}

/// Echoes and runs a command. Its output goes to standard error, because ours may be JSON.
pub(super) fn run(command: &mut Command) -> anyhow::Result<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    let args = command.get_args().map(OsStr::to_string_lossy);
    notice(&args.fold(format!("$ {name}"), |line, arg| format!("{line} {arg}")));
    let status = if progress::is_shown() {
        run_above_bar(command)
    } else {
        command.stdout(stderr()).status()
    };
    match status.map_err(|error| not_started(&name, error))? {
        status if status.success() => Ok(()),
        status => Err(fatal(Exit::Failed, format!("`{name}` failed with {status}"), "")),
    }
}

/// Runs a command that explains its own failure, without echoing it. Returns whether it succeeded.
pub(super) fn run_silently(command: &mut Command) -> anyhow::Result<bool> {
    let name = command.get_program().to_string_lossy().into_owned();
    let status = command.stdin(Stdio::null()).stdout(stderr()).status();
    Ok(status.map_err(|error| not_started(&name, error))?.success())
}

fn not_started(name: &str, error: io::Error) -> anyhow::Error {
    if error.kind() == ErrorKind::NotFound {
        return fatal(Exit::Failed, format!("`{name}` is not installed"), install_hint(name));
    }
    anyhow::Error::from(error).context(format!("cannot start `{name}`"))
}

/// Runs a command through a pipe, so that its lines and the progress bar do not overwrite each other.
fn run_above_bar(command: &mut Command) -> io::Result<ExitStatus> {
    if notices_have_colour() && std::env::var_os("CARGO_TERM_COLOR").is_none() {
        command.env("CARGO_TERM_COLOR", "always");
    }
    let (reader, writer) = io::pipe()?;
    let mut child = command.stdout(writer.try_clone()?).stderr(writer).spawn()?;
    // The pipe ends only after the command's own copies of the writer are closed.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    for mut line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
        line.push(b'\n');
        pass_on(&line);
    }
    child.wait()
}

fn install_hint(name: &str) -> &'static str {
    match name {
        "cargo" | "rustup" => "install Rust from https://rustup.rs",
        "node" | "npm" => "install Node.js 20 or later with npm from https://nodejs.org",
        "python3" => "install Python 3.9 or later with pip; Debian: apt install python3-pip",
        "go" => "install Go 1.25 or later from https://go.dev/dl",
        "cc" => "install a C compiler; Debian: apt install gcc",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::classify;

    #[test]
    fn missing_and_failing_tools_have_distinct_errors() {
        let missing = run(&mut program("quorate-no-such-program")).expect_err("not installed");
        assert_eq!(missing.to_string(), "`quorate-no-such-program` is not installed");
        let failed = run(&mut program("false")).expect_err("always fails");
        assert!(failed.to_string().starts_with("`false` failed with"), "{failed}");
        assert_eq!(classify(&failed).0, Exit::Failed);
        assert!(install_hint("node").contains("npm"), "the hint names the package");
    }
}
