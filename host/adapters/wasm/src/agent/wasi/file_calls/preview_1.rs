//! The same guards for WASI preview 1.

use wasmtime::{AsContextMut as _, Caller, Extern, Linker, bail};
use wasmtime_wasi::p1::types::{Ciovec, Errno, Oflags, Rights};
use wasmtime_wasi::p1::wasi_snapshot_preview1::{self as library, WasiSnapshotPreview1 as _};
use wiggle::{GuestMemory, GuestPtr};

use super::Access;
use crate::agent::store::state::AgentState;
use crate::contract::PREVIEW_1;
use crate::files::Growth;

/// One call, with the memory that holds its arguments.
struct Call<'a> {
    state: &'a mut AgentState,
    memory: GuestMemory<'a>,
}

impl<'a> Call<'a> {
    fn of(caller: &'a mut Caller<'_, AgentState>) -> wasmtime::Result<Self> {
        let Some(Extern::Memory(memory)) = caller.get_export("memory") else {
            bail!("the module exports no `memory`");
        };
        let fuel = caller.as_context_mut().hostcall_fuel();
        let (bytes, state) = memory.data_and_store_mut(caller);
        state.wasi().preview_1().set_hostcall_fuel(fuel);
        Ok(Self { state, memory: GuestMemory::Unshared(bytes) })
    }

    fn writing(&mut self, fd: i32, vectors: i32, count: i32) -> Access {
        // Only a file has a position. Its number says nothing, because a guest can renumber it.
        let is_file = self.state.wasi().preview_1().fd_tell(&mut self.memory, fd.into()).is_ok();
        let growth = is_file.then(|| {
            let vectors =
                GuestPtr::<[Ciovec]>::new((vectors.cast_unsigned(), count.cast_unsigned()));
            let vectors = vectors.iter().map_while(|vector| self.memory.read(vector.ok()?).ok());
            // The library writes only the first vector that is not empty.
            let length = vectors.map(|vector| vector.buf_len).find(|length| *length > 0);
            Growth::Bytes(length.unwrap_or_default().into())
        });
        Access { opens: false, writes: true, growth }
    }
}

fn opening(flags: i32, rights: i64) -> Access {
    let has = |flag: Oflags| flags & i32::from(flag.bits()) != 0;
    let may_write = rights.cast_unsigned() & Rights::FD_WRITE.bits() != 0;
    Access::open(has(Oflags::CREAT), may_write || has(Oflags::TRUNC))
}

/// Replaces the library's functions by ones that call them between the guards.
pub(in crate::agent) fn link_preview_1(linker: &mut Linker<AgentState>) -> wasmtime::Result<()> {
    macro_rules! guard {
        ($name:ident($($arg:ident),*), |$call:ident| $access:expr) => {
            linker.func_wrap_async(PREVIEW_1, stringify!($name), |mut caller, ($($arg,)*)| {
                Box::new(async move {
                    let mut $call = Call::of(&mut caller)?;
                    let access = $access;
                    if let Err(code) = $call.state.admit_file_call(access) {
                        return Ok(Errno::from(code) as i32);
                    }

                    let context = $call.state.wasi().preview_1();
                    let errno = library::$name(context, &mut $call.memory, $($arg),*).await?;
                    $call.state.end_file_call(access, errno == Errno::Perm as i32);
                    wasmtime::Result::<i32>::Ok(errno)
                })
            })?
        };
    }

    guard!(fd_write(fd, vectors, count, out), |call| call.writing(fd, vectors, count));
    guard!(fd_pwrite(fd, vectors, count, offset, out), |call| call.writing(fd, vectors, count));
    guard!(path_open(dir, lookup, path, length, flags, rights, inherited, mode, out), |call| {
        opening(flags, rights)
    });
    guard!(path_create_directory(dir, path, length), |call| Access::CREATE);
    guard!(path_link(dir, lookup, path, length, to_dir, to, to_length), |call| Access::CREATE);
    guard!(path_symlink(target, target_length, dir, path, length), |call| Access::CREATE);
    guard!(path_rename(dir, path, length, to_dir, to, to_length), |call| Access::RENAME);
    guard!(path_unlink_file(dir, path, length), |call| Access::REMOVE);
    guard!(path_remove_directory(dir, path, length), |call| Access::REMOVE);
    Ok(())
}
