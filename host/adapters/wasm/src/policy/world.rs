//! The parts of hosting a policy that differ between its WIT worlds.

use quorate_policy::Fault;

use crate::policy::abi::{AbiVersion, Lifecycle};
use crate::policy::instance::PolicyInstance;

/// A kind of policy: [`BalancerWorld`](crate::BalancerWorld) or
/// [`FailureWorld`](crate::FailureWorld).
pub trait PolicyWorld: World {}

pub(crate) trait World: Sized + 'static {
    /// The WIT world, for messages.
    const NAME: &'static str;
    /// The supported versions. Messages recommend the first.
    const VERSIONS: &'static [AbiVersion<Self::Abi>];

    /// The guest's functions, independent of the version.
    type Abi: Lifecycle + ?Sized + 'static;
    /// The data with which the host validates an instance's answers.
    type State: Default + Send;
    /// The native fallback, and the input that a replacement instance needs.
    type Fallback: Default + Send;

    /// Brings a replacement instance up to date.
    fn prime(
        _instance: &mut PolicyInstance<Self>,
        _fallback: &Self::Fallback,
    ) -> Result<(), Fault> {
        Ok(())
    }

    /// Tells the fallback that the component has failed.
    fn component_failed(_fallback: &mut Self::Fallback) {}
}
