//! Denies name lookups with an error that a guest can catch.
//!
//! A Python program that imports `requests` gets a handle to the network at build time, and keeps it
//! in its snapshot. Wasmtime would trap on that stale handle before any host function runs.

#![expect(unsafe_code, reason = "wasmtime has no safe way to leave an argument unread")]

use wasmtime::component::__internal::{CanonicalAbiInfo, InstanceType, InterfaceType, LiftContext};
use wasmtime::component::{ComponentType, Lift, LinkerInstance, Resource, WasmStr};
use wasmtime_wasi::p2::bindings::sockets::ip_name_lookup::ResolveAddressStream;
use wasmtime_wasi::p2::bindings::sockets::network::{ErrorCode, Network};

use crate::agent::state::AgentState;

const NO_SOCKETS: &str = "agents have no sockets; send HTTP through `wasi:http`, as the projects of \
                          `quorate plugin new` do";

/// A `borrow<network>` that is never looked up.
struct UnreadNetwork;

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

pub(super) fn link(lookup: &mut LinkerInstance<'_, AgentState>) -> wasmtime::Result<()> {
    lookup.func_wrap("resolve-addresses", |store, (_network, _name): (UnreadNetwork, WasmStr)| {
        store.data().console.lock().report(NO_SOCKETS);
        Ok((Err::<Resource<ResolveAddressStream>, _>(ErrorCode::AccessDenied),))
    })
}
