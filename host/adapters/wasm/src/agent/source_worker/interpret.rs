//! Runs a worker's interpreter as a tool on the user's machine, which prepares a deploy with it.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_types::text::error_chain;
use wasmtime_wasi::{FsPerms, I32Exit, WasiCtxBuilder};

use crate::agent::node::env::AgentEnv;
use crate::agent::node::grants::Grants;
use crate::agent::running::host::AgentHost;
use crate::agent::running::shape::Entry;
use crate::agent::telemetry::console::LogLimit;
use crate::limits::{MEMORY_BYTES_MAX, PREVIEW_1_CALL_BYTES_MAX};
use crate::trap::Abort;

/// A folder of this machine that the interpreter sees.
#[derive(Clone, Debug)]
pub struct SharedFolder {
    /// Its path on this machine.
    pub host: PathBuf,
    /// Its path in the sandbox.
    pub guest: String,
    /// Whether the interpreter may change it.
    pub is_writable: bool,
}

impl AgentHost {
    /// Calls the interpreter's `describe` with this process's standard output and error.
    pub(crate) async fn interpret(
        &self,
        interpreter: &[u8],
        env: Arc<dyn AgentEnv>,
        folders: &[SharedFolder],
    ) -> Result<(), String> {
        let (runtime, linked) =
            self.compile_interpreter(interpreter).map_err(|error| error_chain(&error))?;

        let mut context = WasiCtxBuilder::new();
        context.envs(&env.variables()).inherit_stdout().inherit_stderr();
        context.allow_tcp(false).allow_udp(false).allow_blocking_current_thread(true);
        for SharedFolder { host, guest, is_writable } in folders {
            let permissions = if *is_writable { FsPerms::ReadWrite } else { FsPerms::ReadOnly };
            context
                .preopened_dir(host, guest, permissions)
                .map_err(|error| format!("cannot open {}: {error}", host.display()))?;
        }

        let seed = getrandom::u64().map_err(|error| error.to_string())?;
        let mut store = runtime.store(env, Grants::ALL, seed, LogLimit::default());
        store.set_hostcall_fuel(PREVIEW_1_CALL_BYTES_MAX);
        // Nothing advances the epoch, since the guest has the thread to itself.
        store.set_epoch_deadline(1);
        store.data_mut().limiter.memory_bytes_max = MEMORY_BYTES_MAX;
        store.data_mut().set_wasi(context);

        let described = async {
            if let Entry::Working(agent) = linked.instantiate(&mut store).await? {
                agent.quorate_agent_working().call_describe(&mut store).await?;
            }
            Ok::<_, wasmtime::Error>(())
        };
        match described.await {
            Err(error) if !matches!(error.downcast_ref(), Some(I32Exit(0))) => {
                Err(format!("the sandbox has stopped: {}", Abort::of(&error)))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}
