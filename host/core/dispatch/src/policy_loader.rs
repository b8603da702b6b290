//! The interface for instantiating policies. The kernel requests an instance by digest. The node
//! supplies a component with a native fallback; the simulator supplies either kind.

use quorate_policy::failure::{self, FailurePolicy};
use quorate_policy::{
    Balancer, Decision, Descriptor, Fault, Feature, Inputs, Observation, Slot, Snapshot, Work,
};
use quorate_types::policy_slot::OnError;
use quorate_types::routing::Rejection;
use quorate_types::{Digest, PolicyEpoch};

/// A reference to the policy that is activated in a slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyRef {
    /// The slot's name. Empty for a default policy.
    pub slot: String,
    /// The name, which also selects the native fallback.
    pub name: String,
    /// The component's digest.
    pub digest: Digest,
    /// The epoch of the activation.
    pub epoch: PolicyEpoch,
    /// The configuration given at activation.
    pub config: Vec<u8>,
    /// The handling of a request on which a balancer fails.
    pub on_error: OnError,
    /// Whether this is a withdrawn balancer. It has no component, and rejects every request.
    pub is_withdrawn: bool,
}

impl PolicyRef {
    /// Whether both are one component with one configuration, whatever their epochs.
    pub fn is_same_as(&self, other: &Self) -> bool {
        (&self.name, &self.digest, &self.config) == (&other.name, &other.digest, &other.config)
            && (self.on_error, self.is_withdrawn) == (other.on_error, other.is_withdrawn)
    }

    /// Opens a balancer with `open`, unless it is withdrawn.
    pub(crate) fn instance(
        &self,
        open: impl FnOnce() -> Box<dyn GuardedPolicy>,
    ) -> Box<dyn GuardedPolicy> {
        if self.is_withdrawn { Box::new(UnavailablePolicy::new(self, false)) } else { open() }
    }
}

/// A balancer that always answers, using its native fallback when the component cannot.
pub trait GuardedPolicy: Send {
    /// The balancer to call.
    fn balancer(&mut self) -> &mut dyn Balancer;

    /// Whether the last answer was the fallback's.
    fn fell_back(&self) -> bool;

    /// Whether the fallback answered because the component failed, rather than being absent.
    fn failed(&self) -> bool {
        self.fell_back()
    }

    /// Whether the instance restored the state that it was opened with. Only then does it expect
    /// the outcomes of the open picks in that state.
    fn restored_state(&self) -> bool;
}

/// A failure policy that always answers, using its native fallback when the component cannot.
pub trait GuardedFailure: Send {
    /// The policy to call.
    fn policy(&mut self) -> &mut dyn FailurePolicy;

    /// Whether the last answer was the fallback's.
    fn fell_back(&self) -> bool;

    /// Whether the component failed during the last answer or since the one before it.
    fn failed(&self) -> bool;
}

/// A factory for policy instances.
pub trait PolicySource: Send {
    /// Opens `policy` with `seed`, restoring `saved` if it is compatible. If the component is
    /// absent or unusable, returns the native fallback, for which `fell_back` is true.
    fn open(
        &self,
        policy: &PolicyRef,
        seed: u64,
        saved: Option<&Snapshot>,
    ) -> Box<dyn GuardedPolicy>;

    /// Like `open`, for a failure policy. By default, opens the native policy of the same name.
    fn open_failure(
        &self,
        policy: &PolicyRef,
        seed: u64,
        saved: Option<&Snapshot>,
    ) -> Box<dyn GuardedFailure> {
        let PolicyRef { name, config, .. } = policy;
        let restored = saved.and_then(|saved| failure::open(name, config, seed, Some(saved))?.ok());
        Box::new(NativeFailure(restored.unwrap_or_else(|| failure::fallback(name, config, seed))))
    }

    /// Whether a balancer that is not ready yet can decline agents, which its fallback cannot.
    /// `None` until its component has been fetched.
    fn can_decline(&self, _digest: &Digest) -> Option<bool> {
        Some(false)
    }

    /// Whether the component itself is ready to answer.
    fn ready(&self, digest: &Digest) -> bool;
}

/// The fallback for a policy without a native implementation of the same name.
const DEFAULT_FALLBACK: &str = "round-robin";

/// Opens the native policies, which the simulator runs and every node uses as a last resort.
#[derive(Clone, Copy, Debug, Default)]
pub struct NativeSource;

impl PolicySource for NativeSource {
    fn open(
        &self,
        policy: &PolicyRef,
        seed: u64,
        saved: Option<&Snapshot>,
    ) -> Box<dyn GuardedPolicy> {
        let restored = saved.and_then(|saved| {
            quorate_policy::open(&policy.name, &policy.config, seed, Some(saved))?.ok()
        });
        let is_restored = restored.is_some();
        let native = restored
            .or_else(|| quorate_policy::by_name(&policy.name, &policy.config, seed))
            .or_else(|| quorate_policy::by_name(DEFAULT_FALLBACK, &[], seed));
        let Some(native) = native else {
            unreachable!("{DEFAULT_FALLBACK} takes no configuration")
        };
        Box::new(Native(native, is_restored))
    }

    fn ready(&self, _digest: &Digest) -> bool {
        true
    }
}

/// A native failure policy, which never falls back.
struct NativeFailure(Box<dyn FailurePolicy>);

impl GuardedFailure for NativeFailure {
    fn policy(&mut self) -> &mut dyn FailurePolicy {
        self.0.as_mut()
    }
    fn fell_back(&self) -> bool {
        false
    }
    fn failed(&self) -> bool {
        false
    }
}

/// A native policy, which never falls back, and whether it restored saved state.
struct Native(Box<dyn Balancer>, bool);

impl GuardedPolicy for Native {
    fn balancer(&mut self) -> &mut dyn Balancer {
        self.0.as_mut()
    }
    fn fell_back(&self) -> bool {
        false
    }
    fn restored_state(&self) -> bool {
        self.1
    }
}

/// Stands in for a component whose fallback must not pick. Work waits for a component that cannot
/// be opened, and is rejected for one that is withdrawn.
#[derive(Debug)]
pub struct UnavailablePolicy {
    descriptor: Descriptor,
    inputs: Inputs,
    has_failed: bool,
    is_withdrawn: bool,
}

impl UnavailablePolicy {
    /// `has_failed` tells whether the component is to blame.
    pub fn new(policy: &PolicyRef, has_failed: bool) -> Self {
        let descriptor = Descriptor {
            name: policy.name.clone(),
            state_schema: 0,
            reads_schemas: Vec::new(),
            features: Vec::new(),
            batch_max: 1,
        };
        let is_withdrawn = policy.is_withdrawn;
        let inputs = Inputs { may_reject: is_withdrawn, ..Inputs::default() };
        Self { descriptor, inputs, has_failed, is_withdrawn }
    }
}

impl Balancer for UnavailablePolicy {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }
    fn replace(&mut self, _revision: u64, _slots: &[Slot], _columns: &[i64]) -> Result<(), Fault> {
        Ok(())
    }
    fn patch(&mut self, _feature: Feature, _slots: &[Slot], _values: &[i64]) -> Result<(), Fault> {
        Ok(())
    }
    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        Err(Fault::Unavailable(0))
    }
    fn decide(&mut self, _key: u64, _work: &Work<'_>) -> Result<Decision, Fault> {
        if !self.is_withdrawn {
            return Err(Fault::Unavailable(0));
        }
        let message = "the routing policy was withdrawn, and no other has been applied; see \
                       `quorate policy ls`";
        Ok(Decision::Reject(Rejection::new(503, message, None)))
    }
    fn inputs(&self) -> Option<&Inputs> {
        Some(&self.inputs)
    }
    fn observe(&mut self, _ended: &[Observation]) -> Result<(), Fault> {
        Ok(())
    }
    fn save(&mut self) -> Result<Snapshot, Fault> {
        Err(Fault::Unavailable(0))
    }
}

impl GuardedPolicy for UnavailablePolicy {
    fn balancer(&mut self) -> &mut dyn Balancer {
        self
    }
    fn fell_back(&self) -> bool {
        true
    }
    fn failed(&self) -> bool {
        self.has_failed
    }
    fn restored_state(&self) -> bool {
        false
    }
}
