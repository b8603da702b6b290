//! Assembles a node from its config, starts it and stops it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use openraft_rt_tokio::TokioRuntime;
use quorate_council::{Ear, Hall};
use quorate_crank::admission::Desk;
use quorate_crank::boot::{AdmitError, Admitted, Kept};
use quorate_crank::{Crank, Handle, Origin, Parts};
use quorate_kernel::{Kernel, KernelConfig, LEASE_TERM, LocalAgent, MemberInfo};
use quorate_proof::council::Signer;
use quorate_raft::{Profile, RaftOptions};
use quorate_storage::{DirectoryId, Identity, Log, LogOptions};
use quorate_transport::Transport;
use quorate_types::door::Borrowed;
use quorate_types::text::told;
use quorate_types::{Digest, Door, Era, Faults, GroupId, NodeId, Time};
use quorate_wasm::{AgentHosts, CompileCache, CompilerProgram, PolicyHosts, builtin};

use crate::config::NodeConfig;
use crate::council::Part;
use crate::disk::FileDisk;
use crate::error::StartError;
use crate::metrics::Rooms;
use crate::network::Peers;
use crate::plugins::Components;
use crate::plugins::agent_env::Commons;
use crate::plugins::hosted_agent::HostedAgent;
use crate::plugins::policies::Policies;
use crate::plugins::trust::Judge;
use crate::runtime_thread::{Home, TURNS};
use crate::secrets::{entropy, read_key};
use crate::state_file::NoteFile;

/// The policy used before any is activated. It is compiled at startup.
const POLICY_FIRST: &str = "peak-ewma";
/// Closing the log flushes pending writes, which takes milliseconds unless the disk is stuck.
const CLOSE_WITHIN: Duration = Duration::from_secs(2);

type Door0 = Handle<TokioRuntime, FileDisk, Transport>;

/// A running node.
pub struct Node {
    handle: Door0,
    disk: FileDisk,
    desk: Desk<TokioRuntime, FileDisk, Transport>,
    log: Log<TokioRuntime, FileDisk>,
    transport: Transport,
    council: Option<Part>,
    /// Keeps alive the service that agents hold a weak reference to.
    _agents_door: Arc<dyn Door>,
    _guests: GuestThreads,
    home: Home,
}

/// The parts of a node that are started on its own thread.
struct Begun {
    handle: Door0,
    disk: FileDisk,
    desk: Desk<TokioRuntime, FileDisk, Transport>,
    log: Log<TokioRuntime, FileDisk>,
    transport: Transport,
    council: Option<Part>,
    agents_door: Arc<dyn Door>,
    guests: GuestThreads,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("handle", &self.handle).finish_non_exhaustive()
    }
}

/// Returns the name and component of each built-in balancer.
pub fn builtin_balancers() -> impl Iterator<Item = (&'static str, &'static [u8])> {
    builtin::all()
        .iter()
        .filter(|found| found.world == builtin::World::Balancer)
        .map(|found| (found.name, found.bytes))
}

impl Node {
    /// Starts a node; call it on a tokio runtime. With `compiler`, components are compiled in
    /// subprocesses, which is required for untrusted components.
    pub fn start<'a>(
        config: &'a NodeConfig,
        faults: &'a Faults,
        compiler: Option<CompilerProgram>,
    ) -> Borrowed<'a, Result<Self, StartError>> {
        Box::pin(async move {
            let home = Home::start("quorate-home", TURNS).map_err(StartError::Thread)?;
            let (config, faults) = (config.clone(), faults.clone());
            let beginning = home.run(async move { Begun::begin(&config, &faults, compiler).await });
            let begun = beginning.await.map_err(StartError::Thread)??;
            let Begun { handle, disk, desk, log, transport, council, agents_door, guests } = begun;
            let (_agents_door, _guests) = (agents_door, guests);
            Ok(Self { handle, disk, desk, log, transport, council, _agents_door, _guests, home })
        })
    }

    /// Returns the service that the API calls.
    pub fn door(&self) -> Arc<dyn Door> {
        Arc::new(self.handle.clone())
    }

    /// Returns the fatal disk, log or admission error, if any. The process should then exit.
    pub fn failure(&self) -> Option<String> {
        let refused = || self.desk.failure().map(ToString::to_string);
        let unwritten = || self.log.failure().map(|error| told(&*error));
        self.disk.failure().or_else(|| self.handle.failure()).or_else(unwritten).or_else(refused)
    }

    /// Shuts down gracefully: fails pending requests, transfers leadership, closes the log, and
    /// only then disconnects from the peers. Returns the disk's failure, if any.
    pub fn stop(self) -> Borrowed<'static, Option<String>> {
        Box::pin(async move {
            let Self { handle, disk, desk, log, transport, council, _agents_door, _guests, home } =
                self;
            if let Some(council) = &council {
                council.chamber.close();
            }
            handle.stop().await;
            match tokio::time::timeout(CLOSE_WITHIN, log.close()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::error!(%error, "cannot close the log cleanly"),
                Err(_elapsed) => tracing::error!("timed out closing the log"),
            }
            transport.shutdown().await;
            if let Some(council) = council {
                council.home.leave().await;
            }
            home.leave().await;
            drop((handle, desk, log, transport, _agents_door, _guests));
            let failure = disk.failure();
            disk.release(CLOSE_WITHIN).await;
            failure
        })
    }
}

impl Begun {
    async fn begin(
        config: &NodeConfig,
        faults: &Faults,
        compiler: Option<CompilerProgram>,
    ) -> Result<Self, StartError> {
        let key = read_key(&config.node.key_file)?;
        let peers = Peers { config, key: &key };
        let (disk, kept) = open(&peers, faults).await?;
        let commons = Arc::new(Commons::default());
        let threads = GuestThreads::start(config.plugins.threads)?;
        let engines = engines(config, compiler.as_ref())?;
        let components = components(config, engines, (&commons, faults.forges), &threads)?;
        let signer = Signer::from_seed(*key);
        let kernel_config = kernel_config(config, &components, signer, faults.clone());

        let ear = config.council.as_ref().map(|_section| Ear::default());
        let options = raft_options(config, faults);
        let boot = u64::from_le_bytes(entropy());
        let admitted = kept.admit(&peers, boot, |inside| Hall { ear: ear.clone(), inside }).await;
        let admitted = admitted.map_err(|error| match error {
            AdmitError::Network(source) => StartError::Transport(source),
            AdmitError::Refused(source) => {
                StartError::Admission { dir: config.node.data_dir.clone(), source }
            }
        })?;
        let groups =
            admitted.start(options, |listener| listener).await.map_err(StartError::Raft)?;
        let Admitted { log, desk, wire: transport, mailbox, blobs, .. } = admitted;
        let (policies, agents) = (components.policies.clone(), Arc::clone(&components.hosts));
        let parts = Parts {
            mailbox,
            groups,
            blobs,
            wire: transport.clone(),
            guests: Arc::new(components),
            wall: Arc::new(wall_clock),
        };
        let guests = policies.clone();
        let handle = Crank::start(parts, |now| Kernel::new(kernel_config, Box::new(guests), now));
        let (cluster, node, known) = (config.cluster.id.clone(), config.id(), desk.clone());
        handle.name_origin(Box::new(move || Origin {
            cluster: cluster.clone(),
            era: known.era(),
            node,
        }));
        let mut council = None;
        if let (Some(section), Some(ear)) = (&config.council, ear) {
            let (kept, links) = ((log.clone(), disk.clone()), (transport.clone(), ear));
            let part = crate::council::open(section, config.id(), faults, kept, links).await?;
            let door = part.chamber.clone();
            handle
                .join_council(Box::new(move |request, deadline_ms| door.ask(request, deadline_ms)));
            council = Some(part);
        }
        let rooms = Rooms {
            transport: transport.clone(),
            log: log.clone(),
            groups: handle.groups().clone(),
            policies,
            agents,
            council: council.as_ref().map(|part| part.chamber.clone()),
        };
        handle.add_figures(Box::new(move |page| rooms.write(page)));
        let agents_door: Arc<dyn Door> = Arc::new(handle.clone());
        commons.open(&agents_door);
        Ok(Self { handle, disk, desk, log, transport, council, agents_door, guests: threads })
    }
}

/// The agents' thread pool. It is separate so that their computation never delays a heartbeat.
struct GuestThreads(Option<tokio::runtime::Runtime>);

impl GuestThreads {
    fn start(threads: usize) -> Result<Self, StartError> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        if threads > 0 {
            builder.worker_threads(threads);
        }
        builder
            .thread_name("quorate-guest")
            .enable_all()
            .build()
            .map(|runtime| Self(Some(runtime)))
            .map_err(|error| StartError::Engine(error.to_string()))
    }

    fn handle(&self) -> Result<tokio::runtime::Handle, StartError> {
        let runtime = self.0.as_ref().ok_or_else(|| StartError::Engine("stopped".to_owned()))?;
        Ok(runtime.handle().clone())
    }
}

impl Drop for GuestThreads {
    fn drop(&mut self) {
        // A runtime must not block on its threads from inside another runtime.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

fn wall_clock() -> Time {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
}

/// Opens or creates this node's data directory.
async fn open(
    peers: &Peers<'_>,
    faults: &Faults,
) -> Result<(FileDisk, Kept<TokioRuntime, FileDisk>), StartError> {
    let (config, dir) = (peers.config, &peers.config.node.data_dir);
    if let Some((verb, left)) = crate::disaster_recovery::unfinished(dir) {
        return Err(StartError::Unfinished { verb, left });
    }
    let identity = Identity {
        cluster: config.cluster.id.clone(),
        node: config.id(),
        peer: quorate_transport::peer_id_of(peers.key),
        directory: DirectoryId(entropy()),
        // A joining node learns its generation during admission.
        era: (!config.node.join).then_some(Era::FIRST),
    };
    let unusable = |source| StartError::DataDir { dir: dir.clone(), source };
    let disk = FileDisk::open(dir).map_err(|error| unusable(error.into()))?;
    let kept = Kept::open(
        (disk.clone(), identity),
        LogOptions::SEGMENT_BYTES,
        faults,
        peers,
        |damage| {
            tracing::error!(%damage, "the data directory is corrupt; repairing it from other members");
        },
    );
    Ok((disk, kept.await.map_err(|error| unusable(error.into()))?))
}

fn raft_options(config: &NodeConfig, faults: &Faults) -> RaftOptions {
    let listed = config.members.iter().map(|member| NodeId(member.id));
    let founders = if config.node.join { BTreeSet::new() } else { listed.collect() };
    RaftOptions {
        layout: config.layout(),
        profile: config.raft.profile.into(),
        faults: faults.clone(),
        ..RaftOptions::new(config.id(), GroupId::SYSTEM, founders)
    }
}

fn engine(error: &dyn std::fmt::Display) -> StartError {
    StartError::Engine(error.to_string())
}

fn engines(
    config: &NodeConfig,
    compiler: Option<&CompilerProgram>,
) -> Result<(Policies, AgentHosts), StartError> {
    let cache = CompileCache::open(&config.node.data_dir.join("compiled"))
        .map_err(|error| engine(&error))?;
    let cache = Arc::new(cache);
    let policies = PolicyHosts::new(Some(&cache), compiler).map_err(|error| engine(&error))?;
    let agents = AgentHosts::new(config.plugins.memory_bytes(), Some(&cache), compiler)
        .map_err(|error| engine(&error))?;
    Ok((Policies::new(policies), agents))
}

fn components(
    config: &NodeConfig,
    (policies, hosts): (Policies, AgentHosts),
    (commons, forges): (&Arc<Commons>, bool),
    threads: &GuestThreads,
) -> Result<Components, StartError> {
    let first =
        builtin::find(POLICY_FIRST).ok_or_else(|| engine(&"the default policy is not built in"))?;
    policies
        .admit(Digest::default(), &bytes::Bytes::from_static(first.bytes), false, &BTreeSet::new())
        .map_err(|reason| engine(&reason))?;
    let notes = |name| NoteFile::of(&config.node.data_dir, name);
    let judge = Judge::new(config.plugins.unsigned).with_notes(&notes("shipped"));
    let mut agents = Vec::new();
    for section in &config.agents {
        let hosted = HostedAgent::new(section, &hosts, &judge, commons, &agents);
        let bad = |reason| StartError::Agent { agent: section.name.clone(), reason };
        agents.push(hosted.map_err(bad)?);
    }
    let (agents, hosts) = (agents.into(), Arc::new(hosts));
    let learnt = Arc::new(notes("learnt"));
    Ok(Components { agents, policies, hosts, judge, learnt, threads: threads.handle()?, forges })
}

fn kernel_config(
    config: &NodeConfig,
    components: &Components,
    signer: Signer,
    faults: Faults,
) -> KernelConfig {
    let members = config
        .members
        .iter()
        .map(|member| {
            let info = MemberInfo {
                name: member.name.clone(),
                peer: member.peer.clone(),
                address: member.address.to_string(),
            };
            (NodeId(member.id), info)
        })
        .collect();
    let agents = config
        .agents
        .iter()
        .zip(components.agents.iter())
        .map(|(section, hosted)| LocalAgent {
            name: section.name.clone(),
            namespace: section.namespace.clone(),
            capabilities: section.capabilities.clone().unwrap_or_else(|| hosted.capabilities()),
            slots: section.slots,
            weight: section.weight,
            plugin: hosted.plugin().to_owned(),
            seal: hosted.seal.clone(),
            limited: section.capabilities.is_some(),
        })
        .collect();
    KernelConfig {
        node: config.id(),
        layout: config.layout(),
        members,
        api: Some(format!("http://{}", config.api.listen)),
        boot: u64::from_le_bytes(entropy()),
        seed: u64::from_le_bytes(entropy()),
        agents,
        supervisors: config.supervisors(),
        lease_term: LEASE_TERM,
        spans_sites: Profile::from(config.raft.profile) == Profile::Wan,
        raises_when_founding: true,
        spreads_leaders: true,
        records_decisions: config.plugins.record,
        signer,
        learnt: components.learnt.read(),
        faults,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guests_work_on_as_many_threads_as_the_node_file_gives_them() {
        let threads = GuestThreads::start(3).expect("they start");
        assert_eq!(threads.handle().expect("they run").metrics().num_workers(), 3);
    }
}
