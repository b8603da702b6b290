//! `quorate agent deploy` for a worker's source file, once or at each save.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use quorate_types::deployment::DeploymentName;

use super::redeploy::Request;
use crate::commands::Session;
use crate::exit::{classify, describe};
use crate::output::{notice, notice_lines};
use crate::plugin::source::Worker;

/// The interval at which the files are checked. There are few, and an editor may replace them.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The modification time and the length of each file that exists.
type Stamps = BTreeMap<PathBuf, Option<(SystemTime, u64)>>;

impl Session<'_> {
    pub(super) async fn deploy_source(&self, mut request: Request<'_>) -> anyhow::Result<()> {
        let args = request.args;
        let worker = Worker::new(Path::new(&*args.component), args.name.as_deref());
        let id = DeploymentName::new(self.global.namespace(), worker.name());

        let spec = self.settings_for(&id, request, None).await?;
        let mut worker = worker.with_variables(&spec.env, &spec.secrets);
        if !args.watch {
            return self.build_and_deploy(&mut worker, &id, request).await;
        }

        loop {
            let began = SystemTime::now();
            match self.build_and_deploy(&mut worker, &id, request).await {
                Ok(()) => request.is_repeat = true,
                Err(error) => report(&error),
            }
            notice("watching for changes; press Ctrl-C to stop");
            changed_since(&worker, began).await;
        }
    }

    async fn build_and_deploy(
        &self,
        worker: &mut Worker,
        id: &DeploymentName,
        request: Request<'_>,
    ) -> anyhow::Result<()> {
        let component = worker.build()?;
        let spec = self.settings_for(id, request, Some(&component)).await?;

        let digest = crate::commands::upload(&self.client, component.into()).await?.sha256;
        self.commit(id, self.client.deploy(id, digest, &spec), request.args.no_wait).await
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
