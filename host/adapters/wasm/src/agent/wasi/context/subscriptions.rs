//! Shares one pollable among all subscriptions to a stream or a future response.
//!
//! jco's JavaScript engine subscribes for every read and never drops the pollable. With one
//! resource for each, a long stream would fill the instance's table.

use std::collections::BTreeMap;

use wasmtime::component::{Resource, ResourceTable};
use wasmtime_wasi::p2::bindings::io::poll::HostPollable;
use wasmtime_wasi::p2::{DynPollable, Pollable, subscribe};

struct Shared {
    stream: u32,
    handles: usize,
}

/// All keys are indices into the table. It keeps a stream, and so its index, while it has a pollable.
#[derive(Default)]
pub(in crate::agent) struct Subscriptions {
    by_stream: BTreeMap<u32, u32>,
    pollables: BTreeMap<u32, Shared>,
}

impl Subscriptions {
    pub(in crate::agent) fn subscribe<T: Pollable>(
        &mut self,
        table: &mut ResourceTable,
        resource: Resource<T>,
    ) -> wasmtime::Result<Resource<DynPollable>> {
        let stream = resource.rep();
        let pollable = match self.by_stream.get(&stream) {
            Some(pollable) => *pollable,
            None => subscribe(table, resource)?.rep(),
        };

        self.by_stream.insert(stream, pollable);
        self.pollables.entry(pollable).or_insert(Shared { stream, handles: 0 }).handles += 1;
        Ok(Resource::new_own(pollable))
    }

    /// The resource that a shared pollable waits for.
    pub(super) fn source(&self, pollable: u32) -> Option<u32> {
        self.pollables.get(&pollable).map(|shared| shared.stream)
    }

    /// Drops a handle to any pollable.
    pub(in crate::agent) fn release(
        &mut self,
        table: &mut ResourceTable,
        pollable: u32,
    ) -> wasmtime::Result<()> {
        if let Some(shared) = self.pollables.get_mut(&pollable) {
            shared.handles -= 1;
            if shared.handles > 0 {
                return Ok(());
            }
            self.by_stream.remove(&shared.stream);
            self.pollables.remove(&pollable);
        }
        HostPollable::drop(table, Resource::new_own(pollable))
    }

    pub(super) fn handle_count(&self) -> usize {
        self.pollables.values().map(|shared| shared.handles).sum()
    }
}
