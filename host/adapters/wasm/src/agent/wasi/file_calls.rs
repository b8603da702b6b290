//! Guards the calls of `wasi:filesystem` that open or change files.
//!
//! The library confines each path to its directory and enforces read-only mounts. The guards add
//! the quota, and say why a call was refused, which an error code cannot.

mod preview_1;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use wasmtime::component::{ComponentNamedList, Lift, LinkerInstance, Lower, Resource};
use wasmtime_wasi::WasiView as _;
use wasmtime_wasi::filesystem::{Descriptor, WasiFilesystemCtxView, WasiFilesystemView as _};
use wasmtime_wasi::p2::bindings::filesystem::types::{
    DescriptorFlags, ErrorCode, HostDescriptor as _, OpenFlags, PathFlags,
};
use wasmtime_wasi::p2::{
    DynOutputStream, FsResult, OutputStream, Pollable, ReaddirIterator, StreamError, StreamResult,
};

use crate::agent::store::state::AgentState;
use crate::agent::telemetry::console::SharedConsole;
use crate::files::{FileError, Growth, SharedQuota};
pub(in crate::agent) use preview_1::link_preview_1;

/// Open listings of one instance. The library holds all names of each in memory.
const LISTINGS_MAX: usize = 64;

type Fd = Resource<Descriptor>;

/// The needs of one call.
#[derive(Clone, Copy)]
struct Access {
    opens: bool,
    writes: bool,
    growth: Option<Growth>,
}

impl Access {
    const REMOVE: Self = Self { opens: false, writes: true, growth: None };
    const CREATE: Self = Self::grow(Growth::Entry);
    const RENAME: Self = Self::grow(Growth::RENAME);

    const fn grow(growth: Growth) -> Self {
        Self { opens: false, writes: true, growth: Some(growth) }
    }

    fn open(creates: bool, writes: bool) -> Self {
        Self { opens: true, writes: creates || writes, growth: creates.then_some(Growth::Entry) }
    }
}

/// Reports a refusal, and returns its code.
fn refuse(console: &SharedConsole, error: &FileError) -> ErrorCode {
    console.lock().report(&format!("file operation refused: {error}"));
    match error {
        FileError::TmpFull(_)
        | FileError::TooManyFiles(_)
        | FileError::TooDeep(_)
        | FileError::NodeFull
        | FileError::DiskFull => ErrorCode::InsufficientSpace,
        FileError::TooManyOpen(_) | FileError::NoDescriptors => ErrorCode::Quota,
        FileError::Archive(_) | FileError::Packages(_) | FileError::Io(_) => ErrorCode::Io,
    }
}

impl AgentState {
    fn admit_file_call(&mut self, access: Access) -> Result<(), ErrorCode> {
        let Some(files) = &mut self.files else { return Ok(()) };
        if access.opens {
            files.admit_open().map_err(|error| refuse(&self.console, &error))?;
        }
        if let Some((quota, growth)) = files.quota().zip(access.growth) {
            quota.lock().charge(growth).map_err(|error| refuse(&self.console, &error))?;
        }
        Ok(())
    }

    fn end_file_call(&mut self, access: Access, is_forbidden: bool) {
        if access.opens {
            self.note_opened_files();
        }
        if is_forbidden {
            let mount = if access.writes { "the mount is read-only, or " } else { "" };
            self.console.lock().remember(&format!(
                "file operation refused: {mount}the path leaves its directory through `..` or a link"
            ));
        }
    }

    /// Puts a file's output stream under the quota.
    fn charge_stream(
        &mut self,
        stream: FsResult<Resource<DynOutputStream>>,
    ) -> FsResult<Resource<DynOutputStream>> {
        let Some(quota) = self.files.as_ref().and_then(|files| files.quota()).cloned() else {
            return stream;
        };

        let console = Arc::clone(&self.console);
        let table = self.ctx().table;
        let file = table.delete(stream?)?;
        Ok(table.push(Box::new(ChargedStream { file, quota, console }) as DynOutputStream)?)
    }
}

/// Replaces functions of `wasi:filesystem/types`.
pub(in crate::agent) fn link(types: &mut LinkerInstance<'_, AgentState>) -> wasmtime::Result<()> {
    let opening = |(.., open, flags): &(Fd, PathFlags, String, OpenFlags, DescriptorFlags)| {
        let writes = flags.contains(DescriptorFlags::WRITE) || open.contains(OpenFlags::TRUNCATE);
        Access::open(open.contains(OpenFlags::CREATE), writes)
    };
    let writing =
        |(_, bytes, _): &(Fd, Vec<u8>, u64)| Access::grow(Growth::Bytes(bytes.len() as u64));

    macro_rules! forward {
        ($method:ident($($arg:ident),*), $access:expr) => {
            guard(types, stringify!($method), $access, |mut files, ($($arg,)*)| {
                Box::pin(async move { files.$method($($arg),*).await })
            })?
        };
    }
    forward!(open_at(dir, lookup, path, open, flags), opening);
    forward!(write(file, bytes, offset), writing);
    forward!(create_directory_at(dir, path), |_| Access::CREATE);
    forward!(link_at(dir, lookup, path, new_dir, new_path), |_| Access::CREATE);
    forward!(symlink_at(dir, target, path), |_| Access::CREATE);
    forward!(rename_at(dir, path, new_dir, new_path), |_| Access::RENAME);
    forward!(unlink_file_at(dir, path), |_| Access::REMOVE);
    forward!(remove_directory_at(dir, path), |_| Access::REMOVE);

    types.func_wrap("[method]descriptor.write-via-stream", |mut store, (file, offset)| {
        let stream = store.data_mut().filesystem().write_via_stream(file, offset);
        lower(store.data_mut().charge_stream(stream))
    })?;
    types.func_wrap("[method]descriptor.append-via-stream", |mut store, (file,)| {
        let stream = store.data_mut().filesystem().append_via_stream(file);
        lower(store.data_mut().charge_stream(stream))
    })?;

    types.func_wrap_async("[method]descriptor.read-directory", |mut store, (dir,)| {
        Box::new(async move {
            let state = store.data_mut();
            let open = state.ctx().table.iter_mut().filter(|it| it.is::<ReaddirIterator>()).count();
            if open >= LISTINGS_MAX {
                let line = format!("an instance may list {LISTINGS_MAX} directories at once");
                state.console.lock().report(&line);
                return Ok((Err(ErrorCode::Quota),));
            }
            lower(state.filesystem().read_directory(dir).await)
        })
    })
}

type Method<P, R> = for<'a> fn(WasiFilesystemCtxView<'a>, P) -> BoxFuture<'a, FsResult<R>>;

fn guard<P: ComponentNamedList + Lift + 'static, R: Lower + 'static>(
    types: &mut LinkerInstance<'_, AgentState>,
    name: &str,
    access_of: fn(&P) -> Access,
    method: Method<P, R>,
) -> wasmtime::Result<()> {
    let name = format!("[method]descriptor.{}", name.replace('_', "-"));
    types.func_wrap_async(&name, move |mut store, arguments: P| {
        Box::new(async move {
            let state = store.data_mut();
            let access = access_of(&arguments);
            if let Err(code) = state.admit_file_call(access) {
                return Ok((Err(code),));
            }

            let result = lower(method(state.filesystem(), arguments).await)?;
            state.end_file_call(access, matches!(result, (Err(ErrorCode::NotPermitted),)));
            Ok(result)
        })
    })
}

/// Separates an error code from a trap.
fn lower<R>(result: FsResult<R>) -> wasmtime::Result<(Result<R, ErrorCode>,)> {
    match result {
        Ok(value) => Ok((Ok(value),)),
        Err(error) => Ok((Err(error.downcast()?),)),
    }
}

struct ChargedStream {
    file: DynOutputStream,
    quota: SharedQuota,
    console: SharedConsole,
}

#[wasmtime_wasi::async_trait]
impl Pollable for ChargedStream {
    async fn ready(&mut self) {
        self.file.ready().await;
    }
}

#[wasmtime_wasi::async_trait]
impl OutputStream for ChargedStream {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        // Writes in progress escape a measurement, so each must be short.
        if bytes.len() > self.file.check_write()? {
            return Err(StreamError::trap("a write is longer than `check-write` allows"));
        }
        if let Err(error) = self.quota.lock().charge(Growth::Bytes(bytes.len() as u64)) {
            refuse(&self.console, &error);
            let full = io::Error::from(rustix::io::Errno::NOSPC);
            return Err(StreamError::LastOperationFailed(full.into()));
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.file.flush()
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        self.file.check_write()
    }

    async fn cancel(&mut self) {
        self.file.cancel().await;
    }
}
