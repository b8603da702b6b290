//! Accepts any handle to the network, which carries no authority here.
//!
//! A Python program that imports `requests` gets a handle to the network at build time, and keeps it
//! in its snapshot. Wasmtime would trap on that stale handle before any host function runs.

#![expect(unsafe_code, reason = "wasmtime has no safe way to leave an argument unread")]

use wasmtime::component::__internal::{CanonicalAbiInfo, InstanceType, InterfaceType, LiftContext};
use wasmtime::component::{ComponentType, Lift, Resource};
use wasmtime_wasi::p2::Network;

/// A `borrow<network>` that is never looked up.
pub(super) struct UnreadNetwork;

// SAFETY: the layout and the type check are those of the handle that this type stands for.
unsafe impl ComponentType for UnreadNetwork {
    type Lower = <Resource<Network> as ComponentType>::Lower;
    const ABI: CanonicalAbiInfo = Resource::<Network>::ABI;

    fn typecheck(ty: &InterfaceType, types: &InstanceType<'_>) -> wasmtime::Result<()> {
        Resource::<Network>::typecheck(ty, types)
    }
}

// SAFETY: neither method reads anything.
unsafe impl Lift for UnreadNetwork {
    fn linear_lift_from_flat(
        _: &mut LiftContext<'_>,
        _: InterfaceType,
        _: &Self::Lower,
    ) -> wasmtime::Result<Self> {
        Ok(Self)
    }

    fn linear_lift_from_memory(
        _: &mut LiftContext<'_>,
        _: InterfaceType,
        _: &[u8],
    ) -> wasmtime::Result<Self> {
        Ok(Self)
    }
}
