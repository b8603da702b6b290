//! The shapes of an agent, which its exports tell apart, and how each is linked and instantiated.

use wasmtime::component::{HasSelf, Linker};
use wasmtime::{InstancePre, Store};
use wasmtime_wasi::p2::bindings::CommandPre;
use wasmtime_wasi_http::p2::bindings::ProxyPre;

use super::program::Program;
use crate::agent::node::grants::{Grant, Grants, WORLD};
use crate::agent::source_worker::core_calls;
use crate::agent::store::bindings::quorate::{
    actions, cluster, host, metrics, replay, session, workflow,
};
use crate::agent::store::bindings::{Agent, AgentPre};
use crate::agent::store::state::AgentState;
use crate::agent::wasi::standard_calls;
use crate::agent::wasi::system_calls;
use crate::compile::code::Code;
use crate::contract::{InterfaceName, PREVIEW_1, START, is_wasi};
use crate::error::AdmitError;
use crate::inspect::ComponentInfo;

const WORKING: &str = "quorate:agent/working@0.1.0";
const HANDLER: &str = "wasi:http/incoming-handler@0.2.0";
const COMMAND: &str = "wasi:cli/run@0.2.0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// A component with Quorate's own `working` interface.
    Working,
    /// A `wasi:http` handler.
    Handler,
    /// A `wasi:cli` command.
    Command,
    /// A preview 1 command. It runs as a core module, because Go's allocator overwrites the memory
    /// that the standard adapter takes for its state.
    Module,
}

impl Shape {
    pub(crate) fn of(outline: &ComponentInfo) -> Result<Self, AdmitError> {
        if outline.is_module {
            return Ok(Self::Module);
        }
        // Some toolchains add `run` to every component, so it comes last.
        match outline.check_world(WORLD, &[WORKING, HANDLER, COMMAND], |_import| Ok(())) {
            Ok(index) => Ok([Self::Working, Self::Handler, Self::Command][index]),
            Err(AdmitError::LacksWorld { found, .. }) => Err(AdmitError::NoShape { found }),
            Err(error) => Err(error),
        }
    }

    /// Returns the shape of an agent, if it imports only WASI and what `grants` allow.
    pub(in crate::agent) fn within(
        outline: &ComponentInfo,
        grants: Grants,
    ) -> Result<Self, AdmitError> {
        outline.check_wasi_version()?;
        for import in &outline.imports {
            if outline.is_module && import != PREVIEW_1 {
                let (import, allowed) = (import.clone(), format!("only `{PREVIEW_1}`"));
                return Err(AdmitError::UnknownImport {
                    import,
                    world: Self::Module.world(),
                    allowed,
                });
            }
            if !outline.is_module && !is_wasi(import) && !is_standard(import)? {
                grants.check(import)?;
            }
        }
        Self::of(outline)
    }

    pub(in crate::agent) const fn world(self) -> &'static str {
        match self {
            Self::Working => WORLD,
            Self::Handler => "wasi:http/proxy@0.2",
            Self::Command => "wasi:cli/command@0.2",
            Self::Module => "wasip1",
        }
    }

    pub(in crate::agent) fn link(self, code: &Code, grants: Grants) -> wasmtime::Result<Linked> {
        let entry = match code {
            Code::Module(module) => {
                let mut linker = wasmtime::Linker::new(module.engine());
                system_calls::link_preview_1(&mut linker, grants)?;
                EntryPre::Module(linker.instantiate_pre(module)?)
            }
            Code::Component(component) => {
                let engine = component.engine();
                let mut linker = Linker::new(engine);
                link_granted(&mut linker, grants)?;
                standard_calls::link(&mut linker, component)?;
                if component.component_type().imports(engine).any(|(name, _item)| is_wasi(name)) {
                    system_calls::link(&mut linker, grants)?;
                }
                let pre = linker.instantiate_pre(component)?;
                match self {
                    Self::Working => EntryPre::Working(AgentPre::new(pre)?),
                    Self::Handler => EntryPre::Handler(ProxyPre::new(pre)?),
                    Self::Command | Self::Module => EntryPre::Command(CommandPre::new(pre)?),
                }
            }
        };
        Ok(Linked { code: code.clone(), entry })
    }
}

/// Whether an import is one of WASI's draft interfaces. A draft that this node lacks is an error.
fn is_standard(import: &str) -> Result<bool, AdmitError> {
    let is_alike =
        |name: &&str| InterfaceName::of(name).interface == InterfaceName::of(import).interface;
    let versions: Vec<&str> = standard_calls::interfaces().filter(is_alike).collect();
    if versions.is_empty() || versions.contains(&import) {
        return Ok(!versions.is_empty());
    }

    let known = format!("`{}`", versions.join("` and `"));
    Err(AdmitError::OtherVersion { found: import.to_owned(), known })
}

/// Adds the granted interfaces to the linker, and those that need no grant.
fn link_granted(linker: &mut Linker<AgentState>, grants: Grants) -> wasmtime::Result<()> {
    type Own = HasSelf<AgentState>;

    core_calls::link(linker)?;
    metrics::metrics::add_to_linker::<_, Own>(linker, |state| state)?;
    Grant::ALL.into_iter().filter(|grant| grants.has(*grant)).try_for_each(|grant| match grant {
        Grant::Log => host::log::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Clock => host::clock::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Random => host::random::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Blobs => host::blobs::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Keys => host::keys::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Calls => host::calls::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Output => host::output::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Http => host::http::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Swarms => cluster::swarms::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Registry => cluster::registry::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Gossip => cluster::gossip::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Tasks => actions::tasks::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Locks => actions::locks::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Membership => actions::membership::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Messages => actions::messages::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Council => actions::council::add_to_linker::<_, Own>(linker, |state| state),
        Grant::Files | Grant::Api => Ok(()),
        Grant::Journal => {
            workflow::journal::add_to_linker::<_, Own>(linker, |state| state)?;
            session::session::add_to_linker::<_, Own>(linker, |state| state)?;
            replay::replay::add_to_linker::<_, Own>(linker, |state| state)
        }
    })
}

/// Compiled code whose imports are resolved.
pub(in crate::agent) struct Linked {
    pub(in crate::agent) code: Code,
    entry: EntryPre,
}

enum EntryPre {
    Working(AgentPre<AgentState>),
    Handler(ProxyPre<AgentState>),
    Command(CommandPre<AgentState>),
    Module(InstancePre<AgentState>),
}

/// The exports of an instance.
pub(in crate::agent) enum Entry {
    Working(Agent),
    Program(Program),
}

impl Linked {
    pub(in crate::agent) async fn instantiate(
        &self,
        store: &mut Store<AgentState>,
    ) -> wasmtime::Result<Entry> {
        Ok(Entry::Program(match &self.entry {
            EntryPre::Working(pre) => {
                return pre.instantiate_async(store).await.map(Entry::Working);
            }
            EntryPre::Handler(pre) => Program::Handler(pre.instantiate_async(store).await?),
            EntryPre::Command(pre) => Program::Command(pre.instantiate_async(store).await?),
            EntryPre::Module(pre) => {
                let instance = pre.instantiate_async(&mut *store).await?;
                Program::Module(instance.get_typed_func(store, START)?)
            }
        }))
    }
}
