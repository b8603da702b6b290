//! Assembles a node from its config, starts it and stops it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use openraft_rt_tokio::TokioRuntime;
use quorate_bft_runtime::CouncilQueue;
use quorate_kernel::{
    Autopilot, Kernel, KernelConfig, LEASE_TTL_DEFAULT, MemberConfig, MemberInfo, SecretKeys,
};
use quorate_otlp::OtlpTracer;
use quorate_raft::{ApplyThread, Profile, RaftOptions};
use quorate_runtime::admission::{Admission, AdmissionError};
use quorate_runtime::boot::{AdmitError, Admitted, OpenedDir};
use quorate_runtime::{EventLoop, Handle, Origin, Parts, Relay};
use quorate_signing::council::Signer;
use quorate_storage::{DirectoryId, Identity, Log, LogOptions};
use quorate_transport::Transport;
use quorate_types::doctor::{DiskSpace, Resources};
use quorate_types::http_egress::LocalApi;
use quorate_types::service::BorrowedFuture;
use quorate_types::span::Tracer;
use quorate_types::text::error_chain;
use quorate_types::{Digest, Disk as _, Faults, Generation, GroupId, NodeId, NodeService, Time};
use quorate_wasm::{AgentHosts, CompileCache, CompilerCommand, PolicyHosts, builtin};

use crate::config::NodeConfig;
use crate::council::CouncilReplica;
use crate::credentials::keyring::ServerKeyring;
use crate::disk::FileDisk;
use crate::error::StartError;
use crate::metrics::MetricSources;
use crate::network::{StartupState, TransportConnector, serve_joins};
use crate::plugins::Components;
use crate::plugins::agent_env::SharedEnv;
use crate::plugins::local_agents::LocalAgents;
use crate::plugins::policies::Policies;
use crate::plugins::threads::AgentThreads;
use crate::plugins::trust::{BUILTINS_FILE, TrustPolicy};
use crate::rotation::RetiredSecrets;
use crate::runtime_thread::{QUEUE_INTERVAL, RuntimeThread};
use crate::secrets::{entropy, read_key};
use crate::state_file::StateFile;

/// The policy used before any is activated. It is compiled at startup.
const DEFAULT_POLICY: &str = "peak-ewma";
/// Closing the log flushes pending writes, which takes milliseconds unless the disk is stuck.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) type NodeHandle = Handle<TokioRuntime, FileDisk, Relay<Transport>>;

/// A running node.
pub struct Node {
    parts: NodeParts,
    thread: RuntimeThread,
}

/// The parts of a node that are started on its own thread.
struct NodeParts {
    handle: NodeHandle,
    disk: FileDisk,
    admission: Admission<TokioRuntime, FileDisk, Relay<Transport>>,
    log: Log<TokioRuntime, FileDisk>,
    transport: Transport,
    council: Option<CouncilReplica>,
    keyring: Option<ServerKeyring>,
    retired: RetiredSecrets,
    /// Keeps alive the service that agents hold a weak reference to.
    service: Arc<dyn NodeService>,
    threads: AgentThreads,
    /// Merges the peers' gossip keys, so that they never delay the failure detector.
    gossip: RuntimeThread,
    tracer: Option<Arc<OtlpTracer>>,
    shared_env: Arc<SharedEnv>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("handle", &self.parts.handle).finish_non_exhaustive()
    }
}

/// Returns the name and component of each built-in balancer.
pub fn builtin_balancers() -> impl Iterator<Item = (&'static str, &'static [u8])> {
    let balancers = builtin::all().iter().filter(|found| found.world == builtin::World::Balancer);
    balancers.map(|found| (found.name, found.bytes))
}

/// Returns the name and component of each built-in balancer and failure policy.
pub fn builtin_policies() -> impl Iterator<Item = (&'static str, &'static [u8])> {
    let policies = builtin::all().iter().filter(|found| found.world != builtin::World::Agent);
    policies.map(|found| (found.name, found.bytes))
}

impl Node {
    /// Starts a node; call it on a tokio runtime. With `compiler`, components are compiled in
    /// subprocesses, which is required for untrusted components.
    pub fn start<'a>(
        config: &'a NodeConfig,
        faults: &'a Faults,
        compiler: Option<CompilerCommand>,
    ) -> BorrowedFuture<'a, Result<Self, StartError>> {
        Self::start_reporting(config, faults, compiler, StartupState::default())
    }

    /// Like [`Self::start`], and keeps `startup` informed of what the node waits for.
    pub fn start_reporting<'a>(
        config: &'a NodeConfig,
        faults: &'a Faults,
        compiler: Option<CompilerCommand>,
        startup: StartupState,
    ) -> BorrowedFuture<'a, Result<Self, StartError>> {
        Box::pin(async move {
            let thread =
                RuntimeThread::start("quorate-home", QUEUE_INTERVAL).map_err(StartError::Thread)?;
            let (config, faults) = (config.clone(), faults.clone());
            let start = async move { NodeParts::start(&config, &faults, compiler, &startup).await };
            let parts = thread.run(start).await.map_err(StartError::Thread)??;
            Ok(Self { parts, thread })
        })
    }

    /// Returns the service that the API calls.
    pub fn service(&self) -> Arc<dyn NodeService> {
        Arc::new(self.parts.handle.clone())
    }

    /// Gives the agents their API, for as long as the caller holds it. Workflows wait until then.
    pub fn attach_api(&self, api: &Arc<dyn LocalApi>) {
        self.parts.shared_env.attach_api(api);
    }

    pub(crate) const fn handle_and_keyring(&self) -> (&NodeHandle, Option<&ServerKeyring>) {
        (&self.parts.handle, self.parts.keyring.as_ref())
    }

    /// Returns the secrets whose admin tokens the API must refuse. They stay current while
    /// [`Self::follow_rotation`] runs.
    pub const fn retired_secrets(&self) -> &RetiredSecrets {
        &self.parts.retired
    }

    /// Samples the state of the data directory, and reports it with the API's part of the resources.
    pub fn report_resources(&self, of_api: Resources) -> BorrowedFuture<'_, ()> {
        Box::pin(async move {
            let space = self.parts.disk.space().await.ok().flatten();
            let disk = space.map(|[free, size]| DiskSpace { free, size });
            let council = self.parts.council.as_ref();
            let damaged_decisions =
                council.map(|it| it.replica.damaged_decisions()).unwrap_or_default();

            self.parts.handle.report_resources(Resources { disk, damaged_decisions, ..of_api });
        })
    }

    /// Returns the fatal disk, log or admission error, if any. The process should then exit.
    pub fn failure(&self) -> Option<String> {
        let NodeParts { handle, disk, admission, log, .. } = &self.parts;
        let rejected = || admission.failure().map(ToString::to_string);
        let unwritten = || log.failure().map(|error| error_chain(&*error));
        disk.failure().or_else(|| handle.failure()).or_else(unwritten).or_else(rejected)
    }

    /// Starts to shed the node's work before [`Self::stop`].
    pub fn begin_stop(&self) {
        self.parts.handle.begin_stop();
    }

    /// Shuts down gracefully: fails pending requests, transfers leadership, closes the log, and
    /// only then disconnects from the peers. Returns the disk's failure, if any.
    pub fn stop(self) -> BorrowedFuture<'static, Option<String>> {
        Box::pin(async move {
            let Self { parts, thread } = self;
            let NodeParts {
                handle,
                disk,
                admission,
                log,
                transport,
                council,
                service,
                threads,
                gossip,
                tracer,
                keyring: _,
                retired: _,
                shared_env: _,
            } = parts;
            if let Some(council) = &council {
                council.replica.close();
            }
            handle.stop().await;
            match tokio::time::timeout(CLOSE_TIMEOUT, log.close()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::error!(%error, "cannot close the log cleanly"),
                Err(_elapsed) => tracing::error!("timed out closing the log"),
            }
            gossip.stop().await;
            transport.shutdown().await;
            if let Some(council) = council {
                council.thread.stop().await;
            }
            thread.stop().await;
            drop((handle, admission, log, transport, service, threads));
            crate::trace_export::stop(tracer).await;
            let failure = disk.failure();
            disk.release(CLOSE_TIMEOUT).await;
            failure
        })
    }
}

impl NodeParts {
    async fn start(
        config: &NodeConfig,
        faults: &Faults,
        compiler: Option<CompilerCommand>,
        startup: &StartupState,
    ) -> Result<Self, StartError> {
        let key = read_key(&config.node.key_file)?;
        let inbox = config.council.as_ref().map(|_section| CouncilQueue::default());
        let connector = TransportConnector { config, key: &key, startup, council: inbox.clone() };
        let (disk, storage) = open(&connector, faults).await?;
        let proxy = config.plugins.proxy().map_err(StartError::Setup)?;
        let shared_env = Arc::new(SharedEnv::new(proxy));
        let threads = AgentThreads::start(config.plugins.threads)?;
        let engines = engines(config, compiler.as_ref())?;
        let tracer = crate::trace_export::start(config).await?;
        let spans = tracer.clone().map(|tracer| tracer as Arc<dyn Tracer>);
        let mut components =
            components(config, engines, (&shared_env, faults.injected().forges_results), &threads)?;
        components.tracer.clone_from(&spans);
        components.threads.spawn(components.agents.watch_leadership(config));
        let signer = Signer::from_seed(*key);
        let keyring = ServerKeyring::open(config)?;
        let keys = crate::credentials::secret_keys(config, keyring.as_ref());
        let kernel_config = kernel_config(config, &components, signer, keys, faults.clone())?;

        let options = raft_options(config, faults).map_err(StartError::Thread)?;
        let boot = u64::from_le_bytes(entropy());
        let admitted = storage.admit(&connector, boot).await;
        let admitted = admitted.map_err(|error| match error {
            AdmitError::Network(source) => StartError::Transport(source),
            AdmitError::Refused(copy @ AdmissionError::CopiedWorker { .. }) => {
                StartError::Setup(copy.to_string())
            }
            AdmitError::Refused(source) => {
                StartError::Admission { dir: config.node.data_dir.clone(), source }
            }
        })?;
        let groups =
            admitted.start(options, |listener| listener).await.map_err(StartError::Raft)?;
        let Admitted { log, admission, network, mailbox, blobs, .. } = admitted;
        let transport = network.direct().clone();
        let (policies, agents) = (components.policies.clone(), components.agents.hosts());
        let parts = Parts {
            mailbox,
            groups,
            blobs,
            network,
            plugins: Arc::new(components),
            wall: Arc::new(wall_clock),
        };
        let plugins = policies.clone();
        let handle =
            EventLoop::start(parts, |now| Kernel::new(kernel_config, Box::new(plugins), now));
        if let Some(spans) = spans {
            handle.set_tracer(spans);
        }
        if let Some(keyring) = keyring.clone() {
            handle.set_keyring(Arc::new(keyring));
        }
        let (settings, seed) = (config.gossip.config(), u64::from_le_bytes(entropy()));
        let task = quorate_runtime::gossip::start(&handle, settings, config.id(), seed, faults);
        let gossip =
            RuntimeThread::start("quorate-gossip", QUEUE_INTERVAL).map_err(StartError::Thread)?;
        gossip.run(async { drop(tokio::spawn(task)) }).await.map_err(StartError::Thread)?;
        let (cluster, node, known) = (config.cluster.id.clone(), config.id(), admission.clone());
        handle.set_origin(Box::new(move || Origin {
            cluster: cluster.clone(),
            generation: known.generation(),
            node,
        }));
        let mut council = None;
        if let (Some(section), Some(inbox)) = (&config.council, inbox) {
            let (storage, links) = ((log.clone(), disk.clone()), (transport.clone(), inbox));
            let member = crate::council::open(section, config.id(), faults, storage, links).await?;
            let replica = member.replica.clone();
            handle.join_council(Box::new(move |request, deadline_ms| {
                replica.request(request, deadline_ms)
            }));
            council = Some(member);
        }
        let sources = MetricSources {
            transport: transport.clone(),
            log: log.clone(),
            disk: disk.clone(),
            groups: handle.groups().clone(),
            policies,
            agents,
            council: council.as_ref().map(|member| member.replica.clone()),
        };
        handle.add_metrics(Box::new(move |page| sources.write(page)));
        let service: Arc<dyn NodeService> = Arc::new(handle.clone());
        shared_env.open(&service);
        let retired = RetiredSecrets::open(config, transport.watch_peers(), startup.clone());
        if !config.is_worker() {
            let known = handle.clone();
            let is_former = Box::new(move |node| known.views().member_list().is_former(node));
            match crate::directory::join_offer(config, keyring.clone()) {
                Ok(offer) => {
                    let (service, generation) = (Arc::clone(&service), admission.generation());
                    serve_joins(&transport, service, offer, generation, is_former, retired.clone());
                }
                Err(error) => tracing::warn!(%error, "this node cannot admit joining nodes"),
            }
        }
        Ok(Self {
            handle,
            disk,
            admission,
            log,
            transport,
            council,
            keyring,
            retired,
            service,
            gossip,
            threads,
            tracer,
            shared_env,
        })
    }
}

fn wall_clock() -> Time {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
}

async fn open(
    connector: &TransportConnector<'_>,
    faults: &Faults,
) -> Result<(FileDisk, OpenedDir<TokioRuntime, FileDisk>), StartError> {
    let (config, dir) = (connector.config, &connector.config.node.data_dir);
    let check_finished = || crate::disaster_recovery::unfinished(dir).map_or(Ok(()), Err);
    check_finished()?;

    let identity = Identity {
        cluster: config.cluster.id.clone(),
        node: config.id(),
        peer: quorate_transport::peer_id_of(connector.key),
        directory: DirectoryId(entropy()),
        // A joining node learns its generation during admission.
        generation: (!config.node.join).then_some(Generation::FIRST),
    };
    let unusable = |source| StartError::DataDir { dir: dir.clone(), source };
    // A worker reads and writes only blobs, which rarely overlap.
    let disk =
        if config.is_worker() { FileDisk::open_with_threads(dir, 1) } else { FileDisk::open(dir) };
    let disk = disk.map_err(|error| unusable(error.into()))?;
    // A restore or recovery may have held the lock until just now.
    check_finished()?;

    let storage = OpenedDir::open(
        (disk.clone(), identity),
        LogOptions::SEGMENT_BYTES,
        faults,
        connector,
        |corruption| {
            tracing::error!(%corruption, "the data directory is corrupt; repairing it from other members");
        },
    );
    Ok((disk, storage.await.map_err(|error| unusable(error.into()))?))
}

fn raft_options(config: &NodeConfig, faults: &Faults) -> std::io::Result<RaftOptions> {
    let listed = config.members.iter().map(|member| NodeId(member.id));
    let initial_voters = if config.node.join { BTreeSet::new() } else { listed.collect() };
    // A worker runs no group and drops the handle, which ends the thread.
    let (apply_thread, run) = ApplyThread::new();
    std::thread::Builder::new().name("quorate-apply".to_owned()).spawn(run)?;
    Ok(RaftOptions {
        apply_thread: Some(apply_thread),
        layout: config.layout(),
        profile: config.raft.profile.into(),
        faults: faults.clone(),
        ..RaftOptions::new(config.id(), GroupId::SYSTEM, initial_voters)
    })
}

fn engine(error: &dyn std::fmt::Display) -> StartError {
    StartError::Engine(error.to_string())
}

fn engines(
    config: &NodeConfig,
    compiler: Option<&CompilerCommand>,
) -> Result<(Policies, AgentHosts), StartError> {
    let own = config.node.data_dir.join("compiled");
    let cache = CompileCache::open(config.plugins.cache_dir.as_ref().unwrap_or(&own)).inspect_err(
        |error| {
            tracing::warn!(error = error_chain(error), "running without the compile cache");
        },
    );
    let cache = cache.ok().map(Arc::new);
    let policies = PolicyHosts::new(cache.as_ref(), compiler).map_err(|error| engine(&error))?;
    let slots = config.agents.iter().fold(0, |sum: u32, agent| sum.saturating_add(agent.slots));
    let agents =
        AgentHosts::for_slots(slots, config.plugins.memory_bytes, cache.as_ref(), compiler)
            .map_err(|error| engine(&error))?;
    Ok((Policies::new(policies, config.id()), agents))
}

fn components(
    config: &NodeConfig,
    (policies, hosts): (Policies, AgentHosts),
    (shared_env, forges_results): (&Arc<SharedEnv>, bool),
    threads: &AgentThreads,
) -> Result<Components, StartError> {
    let first = builtin::find(DEFAULT_POLICY)
        .ok_or_else(|| engine(&"the default policy is not built in"))?;
    policies
        .admit(Digest::default(), &bytes::Bytes::from_static(first.bytes), false, &BTreeSet::new())
        .map_err(|reason| engine(&reason))?;
    let state_file = |name| StateFile::of(&config.node.data_dir, name);
    let trust_policy =
        TrustPolicy::new(config.plugins.unsigned).with_state_file(&state_file(BUILTINS_FILE));
    let agents = Arc::new(LocalAgents::new(config, hosts, &trust_policy, shared_env)?);
    let policy_state = Arc::new(state_file("learnt"));
    Ok(Components {
        agents,
        policies,
        trust_policy,
        policy_state,
        threads: threads.handle()?,
        forges_results,
        tracer: None,
    })
}

fn kernel_config(
    config: &NodeConfig,
    components: &Components,
    signer: Signer,
    secret_keys: SecretKeys,
    faults: Faults,
) -> Result<KernelConfig, StartError> {
    let members = config.members.iter().map(|member| {
        let info = MemberInfo {
            name: member.name.clone(),
            peer: member.peer.clone(),
            address: member.address.to_string(),
        };
        (NodeId(member.id), info)
    });

    Ok(KernelConfig {
        node: config.id(),
        layout: config.layout(),
        members: members.collect(),
        api: Some(config.api_url()),
        autopilot: Autopilot {
            voters: config.cluster.voters,
            advertise: config.node.advertise.as_ref().map(ToString::to_string),
        },
        member: MemberConfig {
            role: config.node.role,
            labels: config.node.labels.clone(),
            remove_workers_after: config.remove_worker_after(),
        },
        boot: u64::from_le_bytes(entropy()),
        seed: u64::from_le_bytes(entropy()),
        agents: components.agents.configured(config),
        supervisors: config.supervisors(),
        lease_ttl: LEASE_TTL_DEFAULT,
        spans_sites: Profile::from(config.raft.profile) == Profile::Wan,
        balance_leaders: true,
        task_limits: Some(config.task_limits()),
        archive: config.archive_limits(),
        records_decisions: config.plugins.record,
        signer,
        secret_keys,
        policy_state: components.policy_state.read(),
        faults,
    })
}
