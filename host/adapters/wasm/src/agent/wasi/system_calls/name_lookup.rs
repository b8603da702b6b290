//! `wasi:sockets/ip-name-lookup`, which resolves only the names that a rule of `--tcp` has.

use std::net::IpAddr;
use std::sync::Arc;
use std::vec;

use futures::FutureExt as _;
use quorate_types::service::ReplyFuture;
use quorate_types::tcp_egress::TcpError;
use wasmtime::StoreContextMut;
use wasmtime::component::{LinkerInstance, Resource, ResourceType};
use wasmtime_wasi::p2::bindings::sockets::network::{ErrorCode, IpAddress};
use wasmtime_wasi::p2::{Pollable, subscribe};
use wasmtime_wasi::runtime::spawn;

use super::sockets::error_code;
use super::unread_network::UnreadNetwork;
use crate::agent::store::state::AgentState;

type Store<'a> = StoreContextMut<'a, AgentState>;

/// Replaces the library's `resolve-address-stream`, which can ask only the system's resolver.
enum Lookup {
    Running(ReplyFuture<Result<Vec<IpAddr>, TcpError>>),
    Found(vec::IntoIter<IpAddr>),
    Failed(ErrorCode),
}

impl Lookup {
    fn next(&mut self) -> Result<Option<IpAddress>, ErrorCode> {
        self.ready().now_or_never();

        match self {
            Self::Running(_) => Err(ErrorCode::WouldBlock),
            Self::Found(addresses) => Ok(addresses.next().map(IpAddress::from)),
            Self::Failed(code) => Err(*code),
        }
    }
}

#[wasmtime_wasi::async_trait]
impl Pollable for Lookup {
    async fn ready(&mut self) {
        if let Self::Running(lookup) = self {
            *self = match lookup.await {
                Ok(addresses) => Self::Found(addresses.into_iter()),
                Err(error) => Self::Failed(error_code(&error)),
            };
        }
    }
}

pub(super) fn link(names: &mut LinkerInstance<'_, AgentState>) -> wasmtime::Result<()> {
    names.resource(
        "resolve-address-stream",
        ResourceType::host::<Lookup>(),
        |mut store, index| {
            store.data_mut().wasi().view().table.delete(Resource::<Lookup>::new_own(index))?;
            Ok(())
        },
    )?;
    names.func_wrap("resolve-addresses", resolve_addresses)?;

    names.func_wrap(
        "[method]resolve-address-stream.resolve-next-address",
        |mut store: Store<'_>, (lookup,): (Resource<Lookup>,)| {
            Ok((store.data_mut().wasi().view().table.get_mut(&lookup)?.next(),))
        },
    )?;
    names.func_wrap(
        "[method]resolve-address-stream.subscribe",
        |mut store: Store<'_>, (lookup,): (Resource<Lookup>,)| {
            Ok((subscribe(store.data_mut().wasi().view().table, lookup)?,))
        },
    )
}

fn resolve_addresses(
    mut store: Store<'_>,
    (_network, name): (UnreadNetwork, String),
) -> wasmtime::Result<(Result<Resource<Lookup>, ErrorCode>,)> {
    let state = store.data_mut();
    let mut lookup = Lookup::Running(Box::pin(Arc::clone(&state.network).resolve(name)));

    // A refusal comes at once, and leaves no overlong name in the table.
    lookup.ready().now_or_never();
    let lookup = match lookup {
        Lookup::Failed(code) => return Ok((Err(code),)),
        // A lookup that its guest no longer polls would keep its place in the node's queue.
        Lookup::Running(query) => Lookup::Running(Box::pin(spawn(query))),
        found @ Lookup::Found(_) => found,
    };
    Ok((Ok(state.wasi().view().table.push(lookup)?),))
}
