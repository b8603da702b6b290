//! The use of the earlier versions that deployments from source keep.

use std::collections::BTreeSet;

use quorate_types::Digest;
use quorate_types::deployment::KeptVersion;

use super::Views;
use crate::system::records::Deployment;

impl Views {
    /// A deployment's earlier versions with their runs, newest first.
    pub fn kept_versions(&self, deployment: &Deployment) -> Vec<KeptVersion> {
        let view = |digest: &Digest| {
            let name = digest.short();
            let each = self.shards().map(|it| it.runs_of_version(&deployment.id.namespace, &name));
            KeptVersion::new(*digest, each.sum())
        };
        deployment.kept.iter().map(view).collect()
    }

    /// The earlier versions with which no run stays, on which no attempt runs, and on which no
    /// replica would begin one.
    pub fn unused_versions(&self, deployment: &Deployment) -> Vec<Digest> {
        let mut kept = self.kept_versions(deployment);
        kept.retain(|version| version.runs == 0);
        if kept.is_empty() {
            return Vec::new();
        }

        let mut in_use: BTreeSet<&str> = BTreeSet::new();
        for agent in self.system().live_replicas(deployment) {
            in_use.extend(agent.profile.version.as_deref());
            // An attempt that has not written to its journal yet is tied to no version.
            for lease in self.leases_of(agent.id) {
                let run = self.shard_of(lease.task).map(|shard| shard.run_versions(lease.task));
                in_use.extend(run.and_then(|run| run.attempt));
            }
        }

        let digests = kept.into_iter().map(|version| version.digest);
        digests.filter(|digest| !in_use.contains(digest.short().as_str())).collect()
    }
}
