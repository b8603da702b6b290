//! `quorate agent install-runner`: deploys the agents that run the code of `run_code`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::ValueEnum as _;
use quorate_node::Evaluator;
use quorate_types::deployment::{DeploymentName, DeploymentSpec, Replicas};
use serde_json::json;

use crate::args::runner::InstallRunnerArgs;
use crate::commands::{Session, upload};
use crate::exit::{Exit, classify, fatal};
use crate::output::{notice, quote};
use crate::plugin::build::write;
use crate::plugin::runner::Runner;

/// The memory limit of the code, with its interpreter.
const MEMORY_BYTES: u64 = 128 << 20;

/// A few endless loops then leave slots for other code. Further calls wait for a slot.
const SLOTS: u32 = 8;

const SIGNING: &str = "if the cluster requires signatures: write the runners to files with `quorate \
                       agent install-runner --save DIR`, sign each with `quorate plugin sign FILE \
                       --version 1.0.0`, trust the key as that command says, and run `quorate \
                       agent install-runner --from DIR`";

impl Session<'_> {
    pub(super) async fn install_runners(&self, args: &InstallRunnerArgs) -> anyhow::Result<()> {
        let is_wanted = |it: &&Runner| args.languages.is_empty() || args.languages.contains(it);

        for &runner in Runner::value_variants().iter().filter(is_wanted) {
            match (&args.save, &args.from) {
                (Some(dir), _) => self.save_runner(runner, dir)?,
                (None, Some(dir)) => self.install_runner(runner, saved(runner, dir)?).await?,
                (None, None) => {
                    self.install_runner(runner, runner.build()?).await.map_err(suggest_signing)?;
                }
            }
        }
        Ok(())
    }

    fn save_runner(&self, runner: Runner, dir: &Path) -> anyhow::Result<()> {
        let file = file_in(dir, runner);
        write(&file, runner.build()?)?;

        let saved = json!({ "name": runner.name(), "file": file });
        self.output.emit(&saved, |_| format!("wrote {}", file.display()))?;
        notice(&format!("next: quorate plugin sign {} --version 1.0.0", quote(file.display())));
        Ok(())
    }

    async fn install_runner(&self, runner: Runner, component: Vec<u8>) -> anyhow::Result<()> {
        let id = DeploymentName::new(self.global.namespace(), runner.name());
        let spec = settings(self.stored_deployment(&id).await?.map(|view| view.spec));

        let digest = upload(&self.client, component.into()).await?.sha256;
        self.commit(&id, self.client.deploy(&id, digest, &spec), false).await
    }
}

/// An operator's choice of size and nodes stays. Whatever the code could read or reach does not.
fn settings(stored: Option<DeploymentSpec>) -> DeploymentSpec {
    let mut spec = DeploymentSpec::new(Replicas::EveryNode);
    spec.slots = SLOTS;
    spec.grants = Some(BTreeSet::new());
    spec.fresh = true;
    spec.memory_bytes = Some(MEMORY_BYTES);

    if let Some(stored) = stored {
        spec.replicas = stored.replicas;
        spec.slots = stored.slots;
        spec.on = stored.on;
    }
    spec
}

fn file_in(dir: &Path, runner: Runner) -> PathBuf {
    dir.join(format!("{}.wasm", runner.name()))
}

/// Reads a file that `--save` has written.
fn saved(runner: Runner, dir: &Path) -> anyhow::Result<Vec<u8>> {
    let file = file_in(dir, runner);
    let next = format!("quorate agent install-runner --save {}", quote(dir.display()));

    let component = crate::exit::read(&file, &next)?;
    if Evaluator::declared_by(&component).is_none() {
        return Err(fatal(Exit::Usage, format!("{} is not a runner", file.display()), next));
    }
    Ok(component)
}

/// Adds the next step to a refusal that has none. A refused token has its own.
fn suggest_signing(error: anyhow::Error) -> anyhow::Error {
    match classify(&error) {
        (Exit::Denied, next) if next.is_empty() => fatal(Exit::Denied, error.to_string(), SIGNING),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_install_keeps_the_size_and_drops_what_the_code_could_reach() {
        let mut scaled = settings(None);
        scaled.replicas = Replicas::Count(2);
        scaled.slots = 32;

        let mut widened = scaled.clone();
        widened.grants = None;
        widened.fresh = false;
        widened.secrets.insert("API_KEY".to_owned());
        widened.http.push("example.org".to_owned());

        assert_eq!(settings(Some(widened)), scaled);
    }
}
