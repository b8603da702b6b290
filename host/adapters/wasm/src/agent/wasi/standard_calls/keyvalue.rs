//! Links the drafts of `wasi:keyvalue`. The second has other cursors and counters, and adds `cas`.

use std::sync::Arc;

use quorate_types::kv::Expect;
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{
    Component, ComponentType, Linker, LinkerInstance, Lower, Resource, ResourceType, Type,
};
use wasmtime_wasi::WasiView as _;

use super::bucket::{Bucket, StoreError, StoreResult};
use crate::agent::node::grants::Grant;
use crate::agent::store::state::AgentState;
use crate::memory::buffer::Buffer;

pub(super) const DRAFT: [&str; 3] = [
    "wasi:keyvalue/store@0.2.0-draft",
    "wasi:keyvalue/atomics@0.2.0-draft",
    "wasi:keyvalue/batch@0.2.0-draft",
];

pub(super) const DRAFT_2: [&str; 3] = [
    "wasi:keyvalue/store@0.2.0-draft2",
    "wasi:keyvalue/atomics@0.2.0-draft2",
    "wasi:keyvalue/batch@0.2.0-draft2",
];

type Interface<'a> = LinkerInstance<'a, AgentState>;
type BucketHandle = Resource<Arc<Bucket>>;

/// A key as it was read for a compare-and-swap.
struct Cas {
    bucket: Arc<Bucket>,
    key: String,
    value: Option<Buffer>,
    unchanged: Expect,
}

#[derive(ComponentType, Lower)]
#[component(variant)]
enum CasError {
    #[component(name = "store-error")]
    Store(StoreError),
    #[component(name = "cas-failed")]
    Changed(Resource<Cas>),
}

/// Defines an async function whose first argument is a bucket.
macro_rules! define {
    ($interface:expr, $name:literal, |$bucket:ident $(, $arg:ident: $type:ty)*| $body:expr) => {
        $interface.func_wrap_async($name, |mut store, (handle, $($arg),*): (BucketHandle, $($type),*)| {
            Box::new(async move {
                let $bucket = Arc::clone(store.data_mut().ctx().table.get(&handle)?);
                let result: StoreResult<_> = async move { $body }.await;
                Ok((result,))
            })
        })?
    };
}

pub(super) fn link(linker: &mut Linker<AgentState>, component: &Component) -> wasmtime::Result<()> {
    let [store, atomics, batch] = DRAFT;
    let mut store = link_store(linker.instance(store)?)?;
    define!(store, "[method]bucket.list-keys", |bucket, cursor: Option<u64>| {
        bucket.list_by_number(cursor).await
    });
    define!(linker.instance(atomics)?, "increment", |bucket, key: String, delta: u64| {
        bucket.increment(&key, |count: u64| count.checked_add(delta)).await
    });
    link_batch(linker.instance(batch)?, names_missing_keys(component, batch))?;

    let [store, atomics, batch] = DRAFT_2;
    let mut store = link_store(linker.instance(store)?)?;
    define!(store, "[method]bucket.list-keys", |bucket, cursor: Option<String>| {
        bucket.list(cursor).await
    });
    let mut atomics = link_cas(linker.instance(atomics)?)?;
    define!(atomics, "increment", |bucket, key: String, delta: i64| {
        bucket.increment(&key, |count: i64| count.checked_add(delta)).await
    });
    link_batch(linker.instance(batch)?, names_missing_keys(component, batch))
}

fn link_resource<T: 'static>(interface: &mut Interface<'_>, name: &str) -> wasmtime::Result<()> {
    interface.resource(name, ResourceType::host::<T>(), |mut store, index| {
        store.data_mut().ctx().table.delete(Resource::<T>::new_own(index))?;
        Ok(())
    })
}

fn link_store(mut interface: Interface<'_>) -> wasmtime::Result<Interface<'_>> {
    link_resource::<Arc<Bucket>>(&mut interface, "bucket")?;
    interface
        .func_wrap("open", |mut store, (name,): (String,)| Ok((open(store.data_mut(), &name),)))?;

    define!(interface, "[method]bucket.get", |bucket, key: String| bucket.get(&key).await);
    define!(interface, "[method]bucket.exists", |bucket, key: String| {
        Ok(bucket.get(&key).await?.is_some())
    });
    define!(interface, "[method]bucket.set", |bucket, key: String, value: Vec<u8>| {
        bucket.write(&key, Some(value), None).await.map(drop)
    });
    define!(interface, "[method]bucket.delete", |bucket, key: String| {
        bucket.write(&key, None, None).await.map(drop)
    });
    Ok(interface)
}

fn open(state: &mut AgentState, name: &str) -> StoreResult<BucketHandle> {
    if !state.grants.has(Grant::Keys) {
        state.console.lock().report("`wasi:keyvalue` needs the grant `keys`");
        return Err(StoreError::AccessDenied);
    }

    let bucket = Arc::new(Bucket::open(&state.env, name)?);
    state.ctx().table.push(bucket).map_err(other)
}

fn link_batch(mut interface: Interface<'_>, names_missing_keys: bool) -> wasmtime::Result<()> {
    if names_missing_keys {
        define!(interface, "get-many", |bucket, keys: Vec<String>| bucket.get_many(keys).await);
    } else {
        define!(interface, "get-many", |bucket, keys: Vec<String>| {
            let entries = bucket.get_many(keys).await?.into_iter();
            Ok(entries.map(|(key, value)| Some(key).zip(value)).collect::<Vec<_>>())
        });
    }

    define!(interface, "set-many", |bucket, entries: Vec<(String, Vec<u8>)>| {
        for (key, value) in entries {
            bucket.write(&key, Some(value), None).await?;
        }
        Ok(())
    });
    define!(interface, "delete-many", |bucket, keys: Vec<String>| {
        for key in keys {
            bucket.write(&key, None, None).await?;
        }
        Ok(())
    });
    Ok(())
}

/// Whether a component expects `get-many` to list pairs with optional values, and not optional
/// pairs. Both forms were published under one version.
fn names_missing_keys(component: &Component, batch: &str) -> bool {
    let engine = component.engine();
    if let Some(import) = component.component_type().get_import(engine, batch)
        && let ComponentItem::ComponentInstance(instance) = import.ty
        && let Some(export) = instance.get_export(engine, "get-many")
        && let ComponentItem::ComponentFunc(function) = export.ty
        && let Some(Type::Result(result)) = function.results().next()
        && let Some(Type::List(list)) = result.ok()
    {
        return matches!(list.ty(), Type::Tuple(_));
    }
    false
}

fn link_cas(mut interface: Interface<'_>) -> wasmtime::Result<Interface<'_>> {
    link_resource::<Cas>(&mut interface, "cas")?;

    interface.func_wrap_async(
        "[static]cas.new",
        |mut store, (bucket, key): (BucketHandle, _)| {
            Box::new(async move {
                let bucket = Arc::clone(store.data_mut().ctx().table.get(&bucket)?);
                Ok((start_cas(store.data_mut(), bucket, key).await,))
            })
        },
    )?;
    interface.func_wrap("[method]cas.current", |mut store, (cas,): (Resource<Cas>,)| {
        let value = store.data_mut().ctx().table.get(&cas)?.value.as_ref();
        Ok((StoreResult::Ok(value.map(|value| value.as_ref().to_vec())),))
    })?;
    interface.func_wrap_async("swap", |mut store, (cas, value)| {
        Box::new(async move {
            let cas = store.data_mut().ctx().table.delete(cas)?;
            Ok((swap(store.data_mut(), cas, value).await,))
        })
    })?;
    Ok(interface)
}

async fn start_cas(
    state: &mut AgentState,
    bucket: Arc<Bucket>,
    key: String,
) -> StoreResult<Resource<Cas>> {
    let (current, unchanged) = bucket.read(&key).await?;
    let mut value = None;
    if let Some(current) = current {
        value.insert(state.buffers.create(current.len())).push(&current).map_err(other)?;
    }
    state.ctx().table.push(Cas { bucket, key, value, unchanged }).map_err(other)
}

async fn swap(state: &mut AgentState, cas: Cas, value: Vec<u8>) -> Result<(), CasError> {
    let Cas { bucket, key, unchanged, .. } = cas;
    if bucket.write(&key, Some(value), Some(unchanged)).await.map_err(CasError::Store)? {
        return Ok(());
    }
    Err(start_cas(state, bucket, key).await.map_or_else(CasError::Store, CasError::Changed))
}

fn other(error: impl std::fmt::Display) -> StoreError {
    StoreError::Other(error.to_string())
}
