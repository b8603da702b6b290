//! An inert WASI, so that any toolchain can build a policy and every node still decides alike.
//!
//! The clocks stand still, random bytes come from the instance's seed, standard error is kept for
//! the message of a trap, and standard output is dropped. There is no input, variable or directory.
//! Every other function traps. `wasmtime-wasi` is not used, because it blocks on a tokio runtime.

use wasmtime::component::types::ComponentItem;
use wasmtime::component::{
    ComponentNamedList, ComponentType, InstancePre, Lift, Linker, LinkerInstance, Lower, Resource,
    ResourceType, WasmList,
};
use wasmtime::{StoreContextMut, Trap, bail};
use wasmtime_wasi::I32Exit;
use wasmtime_wasi::p2::bindings::clocks::wall_clock::Datetime;

use super::state::PolicyState;
use crate::compile::code::Code;
use crate::contract::is_wasi;
use crate::limits::{RANDOM_BYTES_MAX, STOPPED_CLOCK_NS};

/// Standard error of one call. Beyond this, the third quarter is dropped, so both ends remain.
const STDERR_BYTES_MAX: usize = 16 << 10;
const WRITE_BYTES_MAX: usize = STDERR_BYTES_MAX / 4;

/// Every WASI resource. None has state, and only standard error differs from the rest.
struct Inert;
type Handle = Resource<Inert>;
const OTHER: u32 = 0;
const STDERR: u32 = 1;

#[derive(ComponentType, Lower)]
#[component(variant)]
enum StreamError {
    #[component(name = "last-operation-failed")]
    #[expect(dead_code, reason = "the type must match WASI's")]
    LastOperationFailed(Handle),
    #[component(name = "closed")]
    Closed,
}

type Context<'a> = StoreContextMut<'a, PolicyState>;
type Interface<'a> = LinkerInstance<'a, PolicyState>;

/// Links a policy against the WASI functions that it imports. Its other imports are only types.
pub(super) fn link(code: &Code) -> wasmtime::Result<InstancePre<PolicyState>> {
    let component = code.component()?;
    let (engine, component_type) = (component.engine(), component.component_type());
    let mut linker = Linker::new(engine);
    for (import, item) in component_type.imports(engine).filter(|(name, _item)| is_wasi(name)) {
        let ComponentItem::ComponentInstance(instance) = item.ty else { continue };
        let mut interface = linker.instance(import)?;
        for (name, item) in instance.exports(engine) {
            if let ComponentItem::Resource(_) = item.ty {
                interface.resource(name, ResourceType::host::<Inert>(), |_, _| Ok(()))?;
            } else if let ComponentItem::ComponentFunc(_) = item.ty {
                define(&mut interface, import, name)?;
            }
        }
    }
    linker.instantiate_pre(component)
}

fn define(into: &mut Interface<'_>, import: &str, name: &str) -> wasmtime::Result<()> {
    match name {
        "now" | "resolution" if import.starts_with("wasi:clocks/wall-clock") => {
            let nanoseconds = u32::from(name == "resolution");
            answer(into, name, move |()| Datetime { seconds: 0, nanoseconds })
        }
        "now" => answer(into, name, |()| STOPPED_CLOCK_NS),
        "resolution" => answer(into, name, |()| 1_u64),
        "get-random-bytes" | "get-insecure-random-bytes" => into.func_wrap(name, random_bytes),
        "get-random-u64" | "get-insecure-random-u64" => {
            into.func_wrap(name, |mut store, ()| Ok((store.data_mut().rng.next_u64(),)))
        }
        "insecure-seed" => into.func_wrap(name, |mut store, ()| {
            let rng = &mut store.data_mut().rng;
            Ok(((rng.next_u64(), rng.next_u64()),))
        }),
        "get-environment" => answer(into, name, |()| Vec::<(String, String)>::new()),
        "get-arguments" => answer(into, name, |()| Vec::<String>::new()),
        "initial-cwd" => answer(into, name, |()| None::<String>),
        "get-directories" => answer(into, name, |()| Vec::<(Handle, String)>::new()),
        "get-terminal-stdin" | "get-terminal-stdout" | "get-terminal-stderr" => {
            answer(into, name, |()| None::<Handle>)
        }
        "get-stdin" | "get-stdout" => answer(into, name, |()| Handle::new_own(OTHER)),
        "get-stderr" => answer(into, name, |()| Handle::new_own(STDERR)),
        "[method]input-stream.read" | "[method]input-stream.blocking-read" => {
            answer(into, name, |_: (Handle, u64)| Err::<Vec<u8>, _>(StreamError::Closed))
        }
        "[method]output-stream.check-write" => {
            answer(into, name, |_: (Handle,)| Ok::<_, StreamError>(WRITE_BYTES_MAX as u64))
        }
        "[method]output-stream.write" | "[method]output-stream.blocking-write-and-flush" => {
            into.func_wrap(name, write)
        }
        "[method]output-stream.flush" | "[method]output-stream.blocking-flush" => {
            answer(into, name, |_: (Handle,)| Ok::<_, StreamError>(()))
        }
        // Everything is ready at once, timers too: Go sleeps briefly before it prints a panic.
        "subscribe-instant" | "subscribe-duration" => {
            answer(into, name, |_: (u64,)| Handle::new_own(OTHER))
        }
        "[method]input-stream.subscribe" | "[method]output-stream.subscribe" => {
            answer(into, name, |_: (Handle,)| Handle::new_own(OTHER))
        }
        "[method]pollable.ready" => answer(into, name, |_: (Handle,)| true),
        "[method]pollable.block" => into.func_wrap(name, |_, _: (Handle,)| Ok(())),
        "poll" => into.func_wrap(name, |mut store, (all,): (WasmList<Handle>,)| {
            charge(&mut store, all.len() as u64)?;
            Ok(((0_u32..).take(all.len()).collect::<Vec<_>>(),))
        }),
        "exit" => into.func_wrap(name, |_, (status,): (Result<(), ()>,)| {
            Err::<(), _>(I32Exit(status.is_err().into()).into())
        }),
        _ => {
            let message = format!("a policy cannot call `{name}` of `{import}`");
            into.func_new(name, move |_, _, _, _| bail!("{message}"))
        }
    }
}

/// Defines a function that needs no state.
fn answer<P: ComponentNamedList + Lift + 'static, R: Lower + 'static>(
    into: &mut Interface<'_>,
    name: &str,
    result: impl Fn(P) -> R + Send + Sync + 'static,
) -> wasmtime::Result<()> {
    into.func_wrap(name, move |_, parameters| Ok((result(parameters),)))
}

/// Charges the guest for the host's work, so that fuel still bounds the duration of a call.
fn charge(store: &mut Context<'_>, fuel: u64) -> wasmtime::Result<()> {
    let left = store.get_fuel()?.checked_sub(fuel).ok_or(Trap::OutOfFuel)?;
    store.set_fuel(left)
}

fn random_bytes(mut store: Context<'_>, (length,): (u64,)) -> wasmtime::Result<(Vec<u8>,)> {
    if length > RANDOM_BYTES_MAX {
        bail!("{length} random bytes were requested and the limit is {RANDOM_BYTES_MAX}");
    }
    charge(&mut store, length)?;
    let words = std::iter::repeat_with(|| store.data_mut().rng.next_u64().to_le_bytes());
    Ok((words.flatten().take(usize::try_from(length)?).collect(),))
}

fn write(
    mut store: Context<'_>,
    (stream, bytes): (Handle, WasmList<u8>),
) -> wasmtime::Result<(Result<(), StreamError>,)> {
    let length = bytes.len().min(WRITE_BYTES_MAX);
    if stream.rep() != STDERR || length == 0 {
        return Ok((Ok(()),));
    }
    if store.data().stderr.is_empty() {
        store.set_fuel(store.get_fuel()?.saturating_add(store.data().report_fuel))?;
    }
    charge(&mut store, length as u64)?;
    let bytes = bytes.as_le_slice(&store)[..length].to_vec();
    let stderr = &mut store.data_mut().stderr;
    stderr.extend(bytes);
    if stderr.len() > STDERR_BYTES_MAX {
        stderr.drain(2 * WRITE_BYTES_MAX..3 * WRITE_BYTES_MAX);
    }
    Ok((Ok(()),))
}
