//! `wasi:config`, `wasi:logging` and `wasi:keyvalue`, on an agent's variables, log and keys.
//!
//! These packages are drafts, and a draft matches only its exact version. They are therefore linked
//! by hand, under each version that toolchains use.

mod bucket;
mod keyvalue;

use wasmtime::component::{Component, ComponentType, Lift, Linker, Lower};

use crate::agent::node::env::Level;
use crate::agent::node::grants::Grant;
use crate::agent::store::state::AgentState;

const CONFIG: [&str; 4] = [
    "wasi:config/store@0.2.0-rc.1",
    "wasi:config/store@0.2.0-draft",
    "wasi:config/store@0.2.0-draft-2024-09-27",
    "wasi:config/runtime@0.2.0-draft",
];

const LOGGING: [&str; 2] = ["wasi:logging/logging@0.1.0-draft", "wasi:logging/logging"];

/// The interfaces that [`link`] defines.
pub(in crate::agent) fn interfaces() -> impl Iterator<Item = &'static str> {
    CONFIG.into_iter().chain(LOGGING).chain(keyvalue::DRAFT).chain(keyvalue::DRAFT_2)
}

#[derive(ComponentType, Lower)]
#[component(variant)]
#[expect(dead_code, reason = "the variables are in memory, so reading them cannot fail")]
enum ConfigError {
    #[component(name = "upstream")]
    Upstream(String),
    #[component(name = "io")]
    Io(String),
}

#[derive(Clone, Copy, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
#[expect(dead_code, reason = "the guest constructs the values")]
enum LogLevel {
    #[component(name = "trace")]
    Trace,
    #[component(name = "debug")]
    Debug,
    #[component(name = "info")]
    Info,
    #[component(name = "warn")]
    Warn,
    #[component(name = "error")]
    Error,
    #[component(name = "critical")]
    Critical,
}

pub(in crate::agent) fn link(
    linker: &mut Linker<AgentState>,
    component: &Component,
) -> wasmtime::Result<()> {
    for name in CONFIG {
        let mut config = linker.instance(name)?;
        config.func_wrap("get", |store, (key,): (String,)| {
            let found =
                store.data().env.variables().into_iter().find(|(name, _value)| *name == key);
            Ok((Ok::<_, ConfigError>(found.map(|(_name, value)| value)),))
        })?;
        config.func_wrap("get-all", |store, ()| {
            Ok((Ok::<_, ConfigError>(store.data().env.variables()),))
        })?;
    }

    for name in LOGGING {
        linker.instance(name)?.func_wrap(
            "log",
            |store, (level, context, text): (_, String, _)| {
                log(store.data(), level, &context, text);
                Ok(())
            },
        )?;
    }

    keyvalue::link(linker, component)
}

fn log(state: &AgentState, level: LogLevel, context: &str, text: String) {
    let level = match level {
        LogLevel::Trace | LogLevel::Debug => Level::Debug,
        LogLevel::Info => Level::Info,
        LogLevel::Warn => Level::Warn,
        LogLevel::Error | LogLevel::Critical => Level::Error,
    };

    if state.grants.has(Grant::Log) {
        let line = if context.is_empty() { text } else { format!("{context}: {text}") };
        state.console.lock().log(level, &line);
    }
}
