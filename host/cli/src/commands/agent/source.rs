//! `quorate agent deploy` for a worker's source file, once or at each save.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use quorate_node::source::{Source, WorkerOptions};
use quorate_types::deployment::DeploymentSpec;

use crate::args::deploy::DeployArgs;
use crate::commands::Session;
use crate::exit::{classify, describe};
use crate::output::{notice, notice_lines};
use crate::plugin::source::{Built, Worker};

/// The interval at which the files are checked. There are few, and an editor may replace them.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The modification time and the length of each file that exists.
type Stamps = BTreeMap<PathBuf, Option<(SystemTime, u64)>>;

impl Session<'_> {
    pub(super) async fn deploy_source(
        &self,
        args: &DeployArgs,
        spec: DeploymentSpec,
    ) -> anyhow::Result<()> {
        let worker = Worker::new(Path::new(&*args.component), args.name.as_deref());
        let mut worker = worker.with_variables(&spec.env, &spec.secrets);
        if !args.watch {
            return self.build_and_deploy(&mut worker, args, spec).await;
        }

        loop {
            let began = SystemTime::now();
            if let Err(error) = self.build_and_deploy(&mut worker, args, spec.clone()).await {
                report(&error);
            }
            notice("watching for changes; press Ctrl-C to stop");
            changed_since(&worker, began).await;
        }
    }

    async fn build_and_deploy(
        &self,
        worker: &mut Worker,
        args: &DeployArgs,
        mut spec: DeploymentSpec,
    ) -> anyhow::Result<()> {
        let Built { component, name } = worker.build()?;
        apply_options(&component, args, &mut spec);

        let digest = crate::commands::upload(&self.client, component.into()).await?.sha256;
        self.deploy_blob(&name, digest, &spec, args.no_wait).await
    }
}

/// If the component has a worker's source, its options apply where no flag is given.
pub(super) fn apply_options(component: &[u8], args: &DeployArgs, spec: &mut DeploymentSpec) {
    let Ok(Some(source)) = Source::read(component) else { return };

    let WorkerOptions { concurrency, weight, labels, swarms } = source.description.options;
    spec.slots = args.concurrency.or(concurrency).unwrap_or(spec.slots);
    spec.weight = args.weight.or(weight).unwrap_or(spec.weight);
    spec.swarms.extend(swarms);
    for (name, value) in labels {
        spec.labels.entry(name).or_insert(value);
    }
}

fn report(error: &anyhow::Error) {
    let ((_exit, next), (message, details)) = (classify(error), describe(error));
    notice(&format!("error: {message}"));
    notice_lines(details.into_iter().chain((!next.is_empty()).then(|| format!("next: {next}"))));
}

fn stamps(worker: &Worker) -> Stamps {
    let stamp = |path: &Path| {
        let metadata = std::fs::metadata(path).ok()?;
        Some((metadata.modified().ok()?, metadata.len()))
    };
    worker.inputs().iter().map(|path| (path.clone(), stamp(path))).collect()
}

/// Waits until a file has been saved since the last build `began`, and has then stayed the same.
async fn changed_since(worker: &Worker, began: SystemTime) {
    let mut seen = stamps(worker);
    let during_build = began..=SystemTime::now();
    let mut has_changed =
        seen.values().flatten().any(|(time, _length)| during_build.contains(time));

    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = stamps(worker);
        if now == seen && has_changed {
            return;
        }
        has_changed |= now != seen;
        seen = now;
    }
}
