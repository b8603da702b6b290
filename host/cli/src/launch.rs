//! Records how this process started, so that its child nodes run the same binary and faults.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::Command;

use quorate_node::CompilerCommand;
use quorate_sim::{UnknownBug, inject_bug};
use quorate_types::{ByzantineBehaviour, Faults};

/// The flag that must come first on the `quorate-faulty` command line.
const FAULT_FLAG: &str = "--fault";

/// A binary to run nodes with, and the faults to inject into them.
#[derive(Clone, Debug, Default)]
pub struct Launch {
    /// `None` means the current executable.
    binary: Option<PathBuf>,
    faults: Faults,
    flags: Vec<OsString>,
}

/// An invalid `--fault` argument.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FaultArgError {
    /// The command line does not start with `--fault NAME`.
    #[error(
        "quorate-faulty requires `--fault NAME` first, such as `--fault drop-completion=N` \
         with N >= 1; got `{0}`"
    )]
    Missing(String),
    /// The fault name is unknown.
    #[error(
        "unknown fault `{0}`; besides the simulator's faults, quorate-faulty accepts \
         `feature-level=N`, `forge` and these Byzantine behaviours: {names}",
        names = ByzantineBehaviour::ALL.map(ByzantineBehaviour::name).join(", ")
    )]
    Unknown(String, #[source] UnknownBug),
}

impl Launch {
    /// Runs the current executable without faults.
    pub fn plain() -> Self {
        Self::default()
    }

    /// Runs another binary. Tests use this because their own executable is not a node.
    pub fn with_binary(binary: impl Into<PathBuf>) -> Self {
        Self { binary: Some(binary.into()), ..Self::default() }
    }

    /// Parses the first two arguments of `quorate-faulty`. The simulator's fault names are valid.
    pub fn faulty(flag: Option<OsString>, fault: Option<OsString>) -> Result<Self, FaultArgError> {
        let (flag, fault) = (flag.unwrap_or_default(), fault.unwrap_or_default());
        let text = fault.to_string_lossy().into_owned();
        if flag != FAULT_FLAG || text.is_empty() {
            return Err(FaultArgError::Missing(format!("{} {text}", flag.to_string_lossy())));
        }
        let mut faults = Faults::none();
        let level = text.strip_prefix("feature-level=").and_then(|level| level.parse().ok());
        if let Some(character) = ByzantineBehaviour::from_name(&text) {
            faults.inject().byzantine = Some(character);
        } else if text == "forge" {
            faults.inject().forges_results = true;
        } else if level.is_some_and(|level: u32| level > 0) {
            faults.inject().feature_level_known = level;
        } else {
            inject_bug(&mut faults, &text)
                .map_err(|unknown| FaultArgError::Unknown(text, unknown))?;
        }
        Ok(Self { binary: None, faults, flags: vec![flag, fault] })
    }

    /// The faults to inject into a node that runs in this process.
    pub fn faults(&self) -> &Faults {
        &self.faults
    }

    /// The subprocess in which a node compiles components: this binary's `node compile`.
    pub fn compiler(&self) -> io::Result<CompilerCommand> {
        let (path, mut arguments) = self.same_binary()?;
        arguments.extend(["node", "compile"].map(OsString::from));
        Ok(CompilerCommand { path, arguments })
    }

    /// The path and first arguments of a subprocess that must run this process's version.
    pub(crate) fn same_binary(&self) -> io::Result<(PathBuf, Vec<OsString>)> {
        let command = self.command()?;
        // An upgrade replaces the file of a running node. Linux can still start the old binary.
        let is_linux_self = cfg!(target_os = "linux") && self.binary.is_none();
        let path =
            if is_linux_self { "/proc/self/exe".into() } else { command.get_program().into() };
        Ok((path, self.flags.clone()))
    }

    /// A command that runs the binary with the same faults. The caller adds the subcommand.
    pub fn command(&self) -> io::Result<Command> {
        let binary = match &self.binary {
            Some(binary) => binary.clone(),
            None => std::env::current_exe()?,
        };
        let mut command = Command::new(binary);
        command.args(&self.flags);
        Ok(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_is_passed_to_child_processes() {
        let launch = Launch::faulty(Some("--fault".into()), Some("drop-completion=40".into()))
            .expect("a known fault");
        assert_eq!(launch.faults().injected().completion_dropped, Some(40));
        let command = launch.command().expect("the test binary has a path");
        assert_eq!(command.get_args().collect::<Vec<_>>(), ["--fault", "drop-completion=40"]);
        assert_eq!(Launch::plain().command().expect("a path").get_args().count(), 0);
    }

    #[test]
    fn invalid_faults_are_named_in_the_error() {
        let rejection = |flag: &str, fault: &str| {
            Launch::faulty(Some(flag.into()), Some(fault.into())).err().map(|err| err.to_string())
        };
        for fault in ["lose-all=1", "drop-completion=0", "feature-level=0", "unsynced"] {
            let message = rejection("--fault", fault).expect("rejected");
            assert!(message.contains(fault), "{message}");
        }
        let message = rejection("dev", "drop-completion=1").expect("rejected");
        assert!(message.ends_with("got `dev drop-completion=1`"), "{message}");
        for known in ["unconfirmed-read", "withholder"] {
            assert_eq!(rejection("--fault", known), None);
        }
    }
}
