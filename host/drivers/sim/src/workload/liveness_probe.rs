//! The liveness probe. After each fault or heal that leaves a connected quorum, the probe writes
//! and reads in every group through a node that reaches it. Unless another fault intervenes, both
//! must succeed within a bound, and previously acknowledged tasks must finish within another.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_raft::Profile;
use quorate_types::kv::{
    ClientId, KvOperation, KvRead, KvReadResult, KvRequest, Op, OpResult, OperationResult,
    RequestId, Value, group_of,
};
use quorate_types::rng::Rng;
use quorate_types::service::Consistency;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{
    AgentSpec, CapabilitySet, GroupId, GroupRole, Incarnation, NodeService as _, Reply, Request,
    RequestError,
};

use super::{Api, Endpoint, number_in};
use crate::invariant::Invariant;
use crate::runtime::{SimRuntime, elapsed};
use crate::world::StablePeriod;

/// A connected quorum has a leader within 2 s (`LEADERLESS_MAX`), including 1 s to detect a leader
/// that cannot receive. A node resends after 1 s a request that went to the old leader, and
/// likewise a lost frame of the write or the read.
const SERVED_WITHIN: Duration = Duration::from_secs(5);
/// In a WAN cluster an election takes up to 2 s, and the first two may fail.
const SERVED_WITHIN_FAR: Duration = Duration::from_secs(10);
/// The lease of an unreachable agent lasts up to 10 s after a new leader starts. The task is then
/// reassigned, and may still fail and back off a few times.
const ENDED_WITHIN: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PAUSE: Duration = Duration::from_millis(50);

struct Probe {
    api: Api,
    rng: Rng,
    id: ClientId,
    seq: u64,
    served_within: Duration,
}

pub(super) async fn run(api: Api, mut rng: Rng, profile: Profile) {
    let id = ClientId(u128::from(rng.next_u64()) << 64);
    let served_within = match profile {
        Profile::Default | Profile::Lan => SERVED_WITHIN,
        Profile::Wan => SERVED_WITHIN_FAR,
    };
    let mut probe = Probe { api, rng, id, seq: 0, served_within };
    let (mut served, mut ended) = (Duration::ZERO, Duration::ZERO);
    loop {
        SimRuntime::sleep(POLL_INTERVAL).await;
        if probe.api.is_over() {
            return;
        }
        let Some(stable) = probe.api.world().stable_period() else { continue };
        if stable.since > served && probe.await_service(&stable).await {
            served = stable.since;
        }
        if stable.since > ended && stable.since + ENDED_WITHIN < elapsed() {
            ended = stable.since;
            probe.check_tasks(&stable);
        }
    }
}

impl Probe {
    /// Probes until all groups respond or the bound passes. Returns false after another fault.
    async fn await_service(&mut self, stable: &StablePeriod) -> bool {
        let due = stable.since + self.served_within;
        let mut via = None;
        loop {
            // A node that has just restarted becomes available a little later.
            via = via.filter(|via| self.api.is_open(via));
            via = via.or_else(|| self.api.one_of(&stable.handles, &mut self.rng));
            let result = match &via {
                Some(via) => self.probe_all(via, due).await,
                None => Err("no node is available".to_owned()),
            };
            if result.is_ok() {
                self.api.world().count(|stats| stats.recoveries += 1);
                return true;
            }
            if self.api.is_over() || self.api.world().stable_period().as_ref() != Some(stable) {
                return false;
            }
            if let Err(error) = result
                && elapsed() >= due
            {
                let (at, since) = (via.map(|via| via.node), stable.since.as_secs_f64());
                let message =
                    format!("{at:?} has had a quorum since {since:.3} s, but fails: {error}");
                self.api.world().report(Invariant::Liveness, message);
                return true;
            }
            SimRuntime::sleep(PAUSE).await;
        }
    }

    async fn probe_all(&mut self, via: &Endpoint, due: Duration) -> Result<(), String> {
        let layout = via.handle.layout();
        for group in layout.groups() {
            if layout.role(group) == GroupRole::System {
                self.probe_system(via, due).await?;
                continue;
            }
            let mut segments = (0..).map(|number| format!("v{number}"));
            let is_here = |segment: &String| group_of(layout, NAMESPACE_DEFAULT, segment) == group;
            let segment = segments.find(is_here).unwrap_or_default();
            self.probe_shard(via, due, format!("{segment}/seen")).await?;
        }
        Ok(())
    }

    async fn request(
        &self,
        via: &Endpoint,
        due: Duration,
        request: Request,
    ) -> Result<Reply, String> {
        let left = due.saturating_sub(elapsed()).max(PAUSE);
        let timeout_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        match self.api.request(via, "sentry", request, timeout_ms).await {
            Some(Ok(reply)) => Ok(reply),
            Some(Err(error)) => Err(error.to_string()),
            None => Err("no reply".to_owned()),
        }
    }

    async fn probe_system(&self, via: &Endpoint, due: Duration) -> Result<(), String> {
        let spec = AgentSpec {
            namespace: NAMESPACE_DEFAULT.to_owned(),
            name: "sentry".to_owned(),
            node: via.node,
            node_incarnation: Incarnation::default(),
            capabilities: CapabilitySet::from(vec!["standing".to_owned()]),
            slots: 1,
            hosted: false,
        };
        self.request(via, due, Request::Register(spec)).await?;
        self.request(via, due, Request::ReadBarrier(vec![GroupId::SYSTEM])).await.map(drop)
    }

    async fn probe_shard(
        &mut self,
        via: &Endpoint,
        due: Duration,
        key: String,
    ) -> Result<(), String> {
        self.seq += 1;
        let (namespace, seq) = (NAMESPACE_DEFAULT.to_owned(), self.seq);
        let value = Value::from(seq.to_string().as_str());
        let put = KvOperation::Op(Op::Put { key: key.clone(), value, lease: None, expect: None });
        let request_id = Some(RequestId { client: self.id, seq, acked_below: seq });
        let request = KvRequest { namespace: namespace.clone(), request_id, operations: vec![put] };
        let Reply::Kv(each) = self.request(via, due, Request::Kv(vec![request])).await? else {
            return Err("unexpected reply to a write".to_owned());
        };
        match each.into_iter().flatten().next() {
            Some(Ok(OperationResult::Op(OpResult::Put { .. }))) => {}
            Some(Err(error)) => return Err(error.to_string()),
            other => return Err(format!("{other:?}")),
        }
        let read = Request::KvRead(vec![KvRead::Get { namespace, key }], Consistency::Linearizable);
        let Reply::KvRead(each, _) = self.request(via, due, read).await? else {
            return Err("unexpected reply to a read".to_owned());
        };
        let found = match each.into_iter().next() {
            Some(Ok(KvReadResult::Get(record, _))) => record.as_ref().and_then(number_in),
            Some(Err(RequestError::Unavailable(error) | RequestError::Timeout(error))) => {
                return Err(error);
            }
            other => return Err(format!("{other:?}")),
        };
        if found != Some(seq) {
            let message = format!("{} read {found:?} after writing {seq}", via.node);
            self.api.world().report(Invariant::ReadYourWrites, message);
        }
        Ok(())
    }

    fn check_tasks(&self, stable: &StablePeriod) {
        let stalled = self.api.world().inspect(|checkers| checkers.tasks.stalled(stable.since));
        if let Some((task, state)) = stalled {
            let message = format!(
                "{task} was acknowledged before {:.3} s and is still {state:?} despite a quorum",
                stable.since.as_secs_f64()
            );
            self.api.world().report(Invariant::Liveness, message);
        }
    }
}
