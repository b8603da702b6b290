//! The worker nodes of a local cluster. Their indexes and ids follow those of the servers.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quorate_client::{Client, ClientOptions};
use quorate_node::NodeConfig;
use quorate_types::member::Labels;

use super::{LocalAgent, LocalCluster, MemberPlan, NodeProcess, add_agents, config_text};
use crate::keys::read_or_create_key;
use crate::ports;

/// Workers that start together. Each connects to every member, so more would starve the servers.
const STARTING_MAX: usize = 8;

/// A worker node to add to a [`LocalCluster`].
#[derive(Clone, Debug, Default)]
pub struct LocalWorker {
    /// The node's labels.
    pub labels: Labels,
    /// The agents in the node's config file.
    pub agents: Vec<LocalAgent>,
}

/// Counts the consecutive config files of workers, or else of servers, from node `first` on.
pub(super) fn count_configs(dir: &Path, first: usize, of_workers: bool) -> usize {
    let counts = |id: &usize| {
        let file = dir.join(format!("node-{id}/node.toml"));
        // A file that is invalid is reported when its node is set up.
        file.exists() && NodeConfig::read(&file).map_or(true, |it| it.is_worker() == of_workers)
    };
    (first..).take_while(counts).count()
}

/// Gives a new node the compiled components of another, because compiling the default policy is most
/// of the cost of a start. The arguments are the nodes' config files.
fn copy_compile_cache(from: &Path, to: &Path) -> std::io::Result<()> {
    let [from, to] = [from, to].map(|file| file.with_file_name("data").join("compiled"));
    if to.exists() || !from.exists() {
        return Ok(());
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        fs::copy(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}

impl LocalCluster {
    /// The number of servers, which is also the index of the first worker.
    pub fn servers(&self) -> usize {
        self.servers.len()
    }

    /// Writes any missing keys and config files of further workers. [`Self::wait_all_ready`] starts
    /// them.
    pub fn add_workers(&mut self, workers: &[LocalWorker]) -> anyhow::Result<()> {
        let existing = count_configs(&self.dir, self.nodes.len() + 1, true);
        ensure!(
            existing <= workers.len(),
            "{} holds a cluster with {existing} workers; pass --workers {existing} or more, or \
             another --data",
            self.dir.display()
        );
        workers.iter().try_for_each(|worker| self.add_worker(worker))
    }

    fn add_worker(&mut self, worker: &LocalWorker) -> anyhow::Result<()> {
        let index = u16::try_from(self.nodes.len())?;
        let id = u64::from(index) + 1;
        let dir = self.dir.join(format!("node-{id}"));
        let key = read_or_create_key(&dir.join("key"))?;
        let peer = quorate_node::peer_id_of(&key).context("invalid node key file")?;
        let file = dir.join("node.toml");
        let plan = if file.exists() {
            add_agents(&file, &worker.agents)?;
            let config = NodeConfig::read(&file)?;
            let (listen, api) = (config.node.listen, config.api.listen);
            MemberPlan { id, peer, listen, api, is_late: true }
        } else {
            let api = match self.spec.first_api_port {
                Some(first) => ports::exactly(first.saturating_add(index))?,
                None => ports::free()?,
            };
            let plan = MemberPlan { id, peer, listen: ports::free()?, api, is_late: true };
            let labels = toml::Value::try_from(&worker.labels)?;
            let keys = format!("role = \"worker\"\nlabels = {labels}\n");
            let text = config_text(&plan, &keys, &self.spec, &self.servers, &worker.agents, false);
            fs::write(&file, text)?;
            plan
        };
        let (log, api, join) = (dir.join("log.jsonl"), plan.api, plan.join());
        self.nodes.push(NodeProcess { file, log, api, join, byzantine: false, child: None });
        Ok(())
    }

    /// Admits and starts the workers that are not running, and waits until all are ready.
    pub(super) async fn start_workers(&mut self, timeout: Duration) -> anyhow::Result<()> {
        let workers: Vec<usize> = (self.servers()..self.nodes.len()).collect();
        let urls = self.urls().into_iter().take(self.servers());
        let options = ClientOptions::new(urls, Some(self.token.clone()));
        let client = Client::new(ClientOptions { timeout: timeout / 2, ..options })?;
        for batch in workers.chunks(STARTING_MAX) {
            for index in batch {
                let node = &self.nodes[*index];
                if let (None, Some(new)) = (&node.child, &node.join) {
                    let address = new.address.into();
                    client.add_unrestricted_worker(new.id, &new.name, &new.peer, &address).await?;
                    // Without the copy, the worker compiles for itself.
                    copy_compile_cache(&self.nodes[0].file, &node.file).ok();
                    self.start_node(*index)?;
                }
            }
            for index in batch {
                self.wait_ready(*index, timeout).await?;
            }
        }
        Ok(())
    }
}
