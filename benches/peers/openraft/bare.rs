//! Bare openraft: instances in one process that call each other directly, and a client of the
//! leader.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::{BoxedErrorSource, InlineBatch, OneshotResponder, leader_id_adv};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::vote::RaftLeaderId;
use openraft::{
    Config, EntryPayload, OptionalSend, Raft, RaftNetworkFactory, RaftNetworkV2, RaftTypeConfig,
};
use openraft_rt::AsyncRuntime as _;
use quorate_benches::load::Target;

use crate::Runtime;
use crate::store::{MemoryLog, StateMachine};

const TIMEOUT: Duration = Duration::from_secs(20);
/// Delay between attempts at the first write.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// An opaque command.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Command(Bytes);

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

type LeaderId = leader_id_adv::LeaderId<u64, u64>;

/// openraft's default types wherever it has them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types;

impl RaftTypeConfig for Types {
    type D = Command;
    type R = ();
    type NodeId = u64;
    type Node = ();
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = openraft::Vote<LeaderId>;
    type Payload = EntryPayload<Command, u64, ()>;
    type Entry = openraft::Entry<<LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

type Instance = Raft<Types, StateMachine>;

/// All instances, available once the last has been created.
#[derive(Clone, Default)]
struct Peers {
    all: Arc<OnceLock<BTreeMap<u64, Instance>>>,
    /// One-way network delay.
    delay: Duration,
}

impl RaftNetworkFactory<Types> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _node: &()) -> Peer {
        Peer(self.all.wait()[&target].clone(), self.delay)
    }
}

/// A connection to one instance: each request is a direct call, delayed in both directions.
struct Peer(Instance, Duration);

impl Peer {
    async fn call<T>(&self, request: impl Future<Output = T>) -> T {
        self.travel().await;
        let response = request.await;
        self.travel().await;
        response
    }

    async fn travel(&self) {
        if !self.1.is_zero() {
            Runtime::sleep(self.1).await;
        }
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let response = self.call(self.0.append_entries(request)).await;
        response.map_err(|error| unreachable(&error).into())
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.call(self.0.vote(request)).await.map_err(|error| unreachable(&error).into())
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, ()>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let response = self.call(self.0.install_full_snapshot(vote, snapshot)).await;
        response.map_err(|error| unreachable(&error).into())
    }
}

fn unreachable(error: &(impl Error + 'static)) -> Unreachable<Types> {
    Unreachable::new(error)
}

/// A cluster whose clients send to the leader.
pub(crate) struct Bare {
    peers: Peers,
    leader: Instance,
    command: Command,
}

impl Bare {
    /// Starts a cluster with the given command size and one-way network delay.
    pub(crate) async fn start(
        nodes: u8,
        command_bytes: usize,
        config: Config,
        delay: Duration,
    ) -> Self {
        let config = Arc::new(config.validate().unwrap());
        let peers = Peers { delay, ..Peers::default() };
        let mut instances = BTreeMap::new();
        for id in 1..=u64::from(nodes) {
            let (network, log) = (peers.clone(), MemoryLog::default());
            let created = Raft::new(id, Arc::clone(&config), network, log, StateMachine::default());
            instances.insert(id, created.await.unwrap());
        }
        let voters: BTreeSet<u64> = instances.keys().copied().collect();
        let first = instances[&1].clone();
        assert!(peers.all.set(instances).is_ok(), "set once");
        first.initialize(voters).await.unwrap();
        let wait = first.wait(Some(TIMEOUT));
        let led = wait.metrics(|seen| seen.current_leader.is_some(), "a leader").await;
        let leader = led.unwrap().current_leader.unwrap();
        let leader = peers.all.wait()[&leader].clone();
        let command = Command(vec![7; command_bytes].into());
        // A new leader rejects writes until a quorum has responded to it.
        while leader.client_write(command.clone()).await.is_err() {
            Runtime::sleep(RETRY_DELAY).await;
        }
        Self { peers, leader, command }
    }

    pub(crate) async fn stop(&self) {
        for instance in self.peers.all.wait().values() {
            instance.shutdown().await.unwrap();
        }
    }
}

impl Target for Bare {
    async fn request(&self, _client: u32, _nth: u64) {
        self.leader.client_write(self.command.clone()).await.unwrap();
    }
}
