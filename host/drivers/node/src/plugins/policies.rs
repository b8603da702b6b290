//! Compiles policy components once per digest, and instantiates them with a native fallback.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_dispatch::{
    GuardedFailure, GuardedPolicy, NativeSource, PolicyRef, PolicySource, UnavailablePolicy,
};
use quorate_kernel::{DryRun, Preparation, PreparationError};
use quorate_policy::failure::FailurePolicy;
use quorate_policy::{Balancer, Snapshot};
use quorate_types::agent_log::POLICY_LOG_NAMESPACE;
use quorate_types::plugin::PluginOrigin;
use quorate_types::policy_slot::{OnError, is_scoped};
use quorate_types::{Digest, NodeId};
use quorate_wasm::builtin::World;
use quorate_wasm::conformance::{SmokeTestError, smoke_test, smoke_test_failure};
use quorate_wasm::{
    CompileCounts, ComponentInfo, FailureComponent, GuardCounters, GuardCounts, Guarded,
    GuardedBalancer, GuardedFailurePolicy, Level, OpenError, PolicyComponent, PolicyHosts,
    PolicyWorld,
};

use crate::plugins::agent_logs::AgentLogs;
use crate::plugins::component_cache::ComponentCache;
use crate::plugins::trust::{TrustPolicy, accepted_origin};

/// Policy names with counters. At this limit, the counters of unused policies are dropped.
const COUNTED_MAX: usize = 64;

/// The policies compiled on this node. Clones share them.
#[derive(Clone)]
pub(crate) struct Policies {
    hosts: Arc<PolicyHosts>,
    balancers: Arc<ComponentCache<PolicyComponent>>,
    failure_policies: Arc<ComponentCache<FailureComponent>>,
    /// The balancers that are being compiled, and whether each can decline agents.
    compiling: Arc<Mutex<BTreeMap<Digest, bool>>>,
    /// Shared by all instances of a policy name, so that counts outlive their pools.
    counters: Arc<Mutex<BTreeMap<String, Arc<GuardCounters>>>>,
    fallback_pools: Arc<AtomicU64>,
    /// The recent failures of components, by slot.
    pub(super) logs: AgentLogs,
}

impl Policies {
    pub(crate) fn new(hosts: PolicyHosts, node: NodeId) -> Self {
        Self {
            hosts: Arc::new(hosts),
            balancers: Arc::default(),
            failure_policies: Arc::default(),
            compiling: Arc::default(),
            counters: Arc::default(),
            fallback_pools: Arc::default(),
            logs: AgentLogs::new(node),
        }
    }

    /// Verifies, compiles and dry-runs a component. Blocks.
    pub(crate) fn prepare(
        &self,
        trust_policy: &TrustPolicy,
        preparation: &Preparation,
        component: &Bytes,
    ) -> Result<Option<PluginOrigin>, PreparationError> {
        let Preparation { slot, digest, allow_slow, in_use, dry_run, .. } = preparation;
        // A policy slot is named after the world of its components.
        let provenance = trust_policy.verify(slot, preparation, component)?;
        let dry_run =
            dry_run.as_ref().map(|DryRun { config, policy_state }| (config, policy_state.as_ref()));
        let tested = if slot == World::Failure.name() {
            let admitted = self.hosts.admit_failure(component, *allow_slow);
            let admitted =
                admitted.map_err(|error| PreparationError::NotReady(error.to_string()))?;
            self.failure_policies.put(*digest, Arc::clone(&admitted), in_use);
            dry_run.map(|(config, state)| smoke_test_failure(&admitted, config, state))
        } else {
            let admitted = self.admit(*digest, component, *allow_slow, in_use);
            let admitted = admitted.map_err(PreparationError::NotReady)?;
            dry_run.map(|(config, state)| smoke_test(&admitted, config, state))
        };
        tested.transpose().map_err(|error| match error {
            SmokeTestError::Configuration(reason) => PreparationError::Misconfigured(reason),
            SmokeTestError::ContractViolation(reason) => PreparationError::NotReady(reason),
        })?;

        if preparation.is_committed() {
            return Ok(accepted_origin(preparation, component));
        }
        Ok(provenance.origin)
    }

    /// Compiles a balancer and caches it under the digest that the log uses. A slow component is
    /// accepted only if `slow` is set. Blocks.
    pub(crate) fn admit(
        &self,
        digest: Digest,
        bytes: &Bytes,
        slow: bool,
        in_use: &BTreeSet<Digest>,
    ) -> Result<Arc<PolicyComponent>, String> {
        let can_decline =
            ComponentInfo::read(bytes).map_or(true, |it| quorate_wasm::can_decline(&it));
        self.compiling.lock().insert(digest, can_decline);

        let admitted = self.hosts.admit(bytes, slow).map_err(|error| error.to_string());
        if let Ok(component) = &admitted {
            self.balancers.put(digest, Arc::clone(component), in_use);
        }
        self.compiling.lock().remove(&digest);
        admitted
    }

    /// Returns the failure and fallback counts of each policy.
    pub(crate) fn guards(&self) -> Vec<(String, GuardCounts)> {
        let counters = self.counters.lock();
        counters.iter().map(|(policy, counters)| (policy.clone(), counters.read())).collect()
    }

    pub(crate) fn fallback_pools(&self) -> u64 {
        self.fallback_pools.load(Ordering::Relaxed)
    }

    pub(crate) fn compiles(&self) -> CompileCounts {
        self.hosts.compiles()
    }

    fn counters_of(&self, policy: &str) -> Arc<GuardCounters> {
        let mut counters = self.counters.lock();
        if counters.len() >= COUNTED_MAX && !counters.contains_key(policy) {
            counters.retain(|_policy, counters| Arc::strong_count(counters) > 1);
        }
        Arc::clone(counters.entry(policy.to_owned()).or_default())
    }

    /// Keeps a policy's failures in the log of its kind. A scoped slot also has a log of its own,
    /// for the tokens that may not read those of other slots.
    fn reporter(&self, world: World, policy: &PolicyRef) -> impl Fn(&str) + use<> {
        let writer = |name: &str| self.logs.writer(POLICY_LOG_NAMESPACE, name, &policy.name);
        let mut logs = vec![writer(world.name())];
        if is_scoped(&policy.slot) {
            logs.push(writer(&policy.slot));
        }
        move |text| logs.iter().for_each(|log| log.keep(Level::Error, text))
    }

    /// Instantiates a compiled policy, and returns whether it restored the state. The error says
    /// whether the policy is to blame.
    fn guard<W: PolicyWorld>(
        &self,
        world: World,
        cache: &ComponentCache<PolicyComponent<W>>,
        policy: &PolicyRef,
        seed: u64,
        policy_state: Option<&Snapshot>,
    ) -> Result<(Guarded<W>, bool), bool> {
        let report = self.reporter(world, policy);
        let falls_back = policy.on_error == OnError::Fallback;
        let meanwhile = if falls_back { "using the native fallback" } else { "work waits" };
        let component = cache.get(&policy.digest);
        let failed = match component
            .map(|component| instantiate(component, policy, seed, policy_state))
        {
            Some(Ok((guarded, restored))) => {
                let guarded = guarded.reporting(move |fault| report(&fault.to_string()));
                return Ok((guarded.counting(self.counters_of(&policy.name)), restored));
            }
            Some(Err(error)) => {
                tracing::warn!(policy = policy.name, %error, "cannot instantiate the policy; {meanwhile}");
                report(&quorate_types::text::error_chain(&error));
                // Only a failure in the policy's own `open` counts against the policy.
                matches!(error, OpenError::Open(_))
            }
            None => {
                tracing::warn!(policy = policy.name, digest = %policy.digest.short(), "policy not compiled yet; {meanwhile}");
                false
            }
        };
        self.fallback_pools.fetch_add(falls_back.into(), Ordering::Relaxed);
        Err(failed)
    }
}

impl PolicySource for Policies {
    fn open(
        &self,
        policy: &PolicyRef,
        seed: u64,
        policy_state: Option<&Snapshot>,
    ) -> Box<dyn GuardedPolicy> {
        let rejects = policy.on_error == OnError::Reject;
        match self.guard(World::Balancer, &self.balancers, policy, seed, policy_state) {
            Ok((guarded, restored)) if rejects => {
                Box::new(Component(guarded.rejecting(), restored))
            }
            Ok((guarded, restored)) => Box::new(Component(guarded, restored)),
            Err(failed) if rejects => Box::new(UnavailablePolicy::new(policy, failed)),
            Err(failed) => {
                Box::new(NativeFallback(NativeSource.open(policy, seed, policy_state), failed))
            }
        }
    }

    fn open_failure(
        &self,
        policy: &PolicyRef,
        seed: u64,
        policy_state: Option<&Snapshot>,
    ) -> Box<dyn GuardedFailure> {
        let native = || NativeSource.open_failure(policy, seed, policy_state);
        // The default of an empty slot has no component.
        if policy.digest == Digest::default() {
            return native();
        }
        match self.guard(World::Failure, &self.failure_policies, policy, seed, policy_state) {
            Ok((guarded, _restored)) => Box::new(FailurePlugin(guarded)),
            Err(failed) => Box::new(NativeFallback(native(), failed)),
        }
    }

    fn can_decline(&self, digest: &Digest) -> Option<bool> {
        self.compiling.lock().get(digest).copied()
    }

    fn ready(&self, digest: &Digest) -> bool {
        self.balancers.get(digest).is_some() || self.failure_policies.get(digest).is_some()
    }
}

/// Instantiates a policy, from the saved state if it can read that. Also returns whether it did.
fn instantiate<W: PolicyWorld>(
    component: Arc<PolicyComponent<W>>,
    policy: &PolicyRef,
    seed: u64,
    policy_state: Option<&Snapshot>,
) -> Result<(Guarded<W>, bool), OpenError> {
    let reads = &component.descriptor().reads_schemas;
    if let Some(state) = policy_state.filter(|state| reads.contains(&state.schema)) {
        match Guarded::restore(Arc::clone(&component), &policy.config, seed, state) {
            Ok(guarded) => return Ok((guarded, true)),
            Err(error) => {
                tracing::warn!(policy = policy.name, %error, "cannot restore policy state");
            }
        }
    }
    Ok((Guarded::open(component, &policy.config, seed)?, false))
}

/// A component with its native fallback, and whether its state was restored.
struct Component(GuardedBalancer, bool);

struct FailurePlugin(GuardedFailurePolicy);

/// The native fallback in place of a component, and whether that component failed.
struct NativeFallback<P: ?Sized>(Box<P>, bool);

impl GuardedPolicy for Component {
    fn balancer(&mut self) -> &mut dyn Balancer {
        &mut self.0
    }
    fn fell_back(&self) -> bool {
        self.0.last_was_fallback()
    }
    fn failed(&self) -> bool {
        self.0.last_had_failed()
    }
    fn restored_state(&self) -> bool {
        self.1
    }
}

impl GuardedPolicy for NativeFallback<dyn GuardedPolicy> {
    fn balancer(&mut self) -> &mut dyn Balancer {
        self.0.balancer()
    }
    fn fell_back(&self) -> bool {
        true
    }
    fn failed(&self) -> bool {
        self.1
    }
    fn restored_state(&self) -> bool {
        self.0.restored_state()
    }
}

impl GuardedFailure for FailurePlugin {
    fn policy(&mut self) -> &mut dyn FailurePolicy {
        &mut self.0
    }
    fn fell_back(&self) -> bool {
        self.0.last_was_fallback()
    }
    fn failed(&self) -> bool {
        self.0.last_had_failed()
    }
}

impl GuardedFailure for NativeFallback<dyn GuardedFailure> {
    fn policy(&mut self) -> &mut dyn FailurePolicy {
        self.0.policy()
    }
    fn fell_back(&self) -> bool {
        true
    }
    fn failed(&self) -> bool {
        self.1
    }
}
