//! `quorate agent deploy` for a worker's source file, once or at each save.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use quorate_types::deployment::DeploymentName;
use quorate_types::layers::Layers;
use quorate_types::service::Consistency;

use super::redeploy::Request;
use crate::commands::{Session, upload};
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
        let mut worker = worker.with_settings(&spec);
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
        let parts = worker.build()?;
        let spec = self.settings_for(id, request, Some(&parts.main)).await?;

        // A node would read a whole layer to say that it has it, so an edit does not ask.
        let is_edit = self.deployed_layers(id).await == Layers::of(&parts.main);
        if !is_edit {
            parts.upload_layers(&self.client).await?;
        }

        let digest = upload(&self.client, parts.main.clone()).await?.sha256;
        let commit =
            || self.commit(id, self.client.deploy(id, digest, &spec), request.args.no_wait);
        let committed = commit().await;

        // The cluster may have lost a layer, which this restores.
        if is_edit && committed.is_err() && parts.upload_layers(&self.client).await.unwrap_or(false)
        {
            return commit().await;
        }
        committed
    }

    /// The layers of a deployment's current version, if they can be read.
    async fn deployed_layers(&self, id: &DeploymentName) -> Option<Layers> {
        let deployed = self.client.deployment(id, Consistency::Linearizable).await.ok()?;
        Layers::of(&self.client.get_blob(deployed.digest).await.ok()?)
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
