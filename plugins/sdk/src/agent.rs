//! The [`Agent`] trait, the host interfaces, and functions for reading and writing payloads.
//!
//! An agent needs the grant of each host interface that it calls. This function uses [`swarms`],
//! [`registry`] and [`gossip`]:
//!
//! ```no_run
//! use quorate_sdk::Fault;
//! use quorate_sdk::agent::{gossip, registry, swarms};
//!
//! fn announce() -> Result<(), Fault> {
//!     let key = format!("status/{}", registry::own_name());
//!     gossip::put(&key, b"idle", &gossip::Replace::Everything, Some(60_000))?;
//!     if swarms::get_leader("indexers")?.is_some_and(|leader| leader.is_caller) {
//!         let message = swarms::Message {
//!             capability: None,
//!             content_type: "text/plain".into(),
//!             body: b"flush".to_vec(),
//!             timeout_ms: 1_000,
//!         };
//!         swarms::broadcast("indexers", &message)?;
//!     }
//!     Ok(())
//! }
//! ```

use crate::{Fault, invalid};

pub use crate::bindings::agent::exports::quorate::agent::working as contract;
pub use crate::bindings::agent::exports::quorate::agent::working::{Kind, Payload, Work};
pub use crate::bindings::agent::quorate::actions::{council, locks, membership, messages, tasks};
pub use crate::bindings::agent::quorate::cluster::{gossip, registry, swarms};
pub use crate::bindings::agent::quorate::host::{calls, clock, http, keys, log, output, random};

use crate::bindings::agent::quorate::host::blobs;

/// Size limit for inline results. Tasks allow 64 KiB, and the rest is left for the envelope.
pub const INLINE_BYTES_MAX: usize = 60 * 1024;

/// Size of one blob read or write. The host returns at most 1 MiB per read.
const CHUNK_BYTES: u32 = 256 * 1024;

/// Executes tasks and calls. An instance handles one work item at a time and may keep state between
/// them, but the host may drop it at any time.
///
/// ```
/// use quorate_sdk::Fault;
/// use quorate_sdk::agent::{Agent, Payload, Work, load, reply};
///
/// struct Shout;
///
/// impl Agent for Shout {
///     const NAME: &'static str = "shout";
///     const CAPABILITIES: &'static [&'static str] = &["shout"];
///
///     fn start() -> Self { Self }
///     fn handle(&mut self, work: Work) -> Result<Payload, Fault> {
///         reply(load(work.input, 1 << 20)?.to_ascii_uppercase())
///     }
/// }
/// ```
pub trait Agent: Sized + 'static {
    /// The agent's name.
    const NAME: &'static str;
    /// The capability names by which tasks and calls are routed to this agent.
    const CAPABILITIES: &'static [&'static str];

    /// Creates an instance.
    fn start() -> Self;

    /// Executes one work item.
    fn handle(&mut self, work: Work) -> Result<Payload, Fault>;
}

impl tasks::Spec {
    /// Creates a task for one capability, with an inline input and the default options.
    pub fn new(capability: &str, input: impl Into<Vec<u8>>) -> Self {
        Self {
            capabilities: vec![capability.into()],
            input: tasks::Content::Inline(input.into()),
            content_type: None,
            queue: None,
            priority: None,
            delay_ms: None,
            attempts_max: None,
            run_timeout_ms: None,
            heartbeat_timeout_ms: None,
            idempotency_key: None,
            labels: Vec::new(),
        }
    }
}

impl From<Payload> for tasks::Content {
    fn from(payload: Payload) -> Self {
        match payload {
            Payload::Inline(bytes) => Self::Inline(bytes),
            Payload::Blob(blob) => Self::Blob(blob),
        }
    }
}

impl From<tasks::Content> for Payload {
    fn from(content: tasks::Content) -> Self {
        match content {
            tasks::Content::Inline(bytes) => Self::Inline(bytes),
            tasks::Content::Blob(blob) => Self::Blob(blob),
        }
    }
}

/// Returns a payload's bytes. Fails if the payload is a blob larger than `bytes_max`.
pub fn load(payload: Payload, bytes_max: usize) -> Result<Vec<u8>, Fault> {
    match payload {
        Payload::Inline(bytes) => Ok(bytes),
        Payload::Blob((digest, _)) => load_blob(&digest, bytes_max),
    }
}

/// Reads a whole blob. Fails if it is larger than `bytes_max`.
pub fn load_blob(digest: &str, bytes_max: usize) -> Result<Vec<u8>, Fault> {
    let mut bytes = Vec::new();
    let reader = blobs::Reader::open(digest)?;
    match usize::try_from(reader.size()) {
        Ok(size) if size <= bytes_max => bytes.reserve_exact(size),
        _ => return Err(invalid("the blob is larger than this agent reads")),
    }
    loop {
        let chunk = reader.read(CHUNK_BYTES)?;
        if chunk.is_empty() {
            return Ok(bytes);
        }
        if bytes.len() + chunk.len() > bytes_max {
            return Err(invalid("the blob is larger than this agent reads"));
        }
        bytes.extend_from_slice(&chunk);
    }
}

/// Streams a blob, passing each chunk to `each`.
pub fn read_blob(digest: &str, mut each: impl FnMut(&[u8])) -> Result<(), Fault> {
    let reader = blobs::Reader::open(digest)?;
    loop {
        let chunk = reader.read(CHUNK_BYTES)?;
        if chunk.is_empty() {
            return Ok(());
        }
        each(&chunk);
    }
}

/// Builds a result payload: inline if it is small, otherwise stored as a blob.
pub fn reply(bytes: Vec<u8>) -> Result<Payload, Fault> {
    if bytes.len() <= INLINE_BYTES_MAX {
        return Ok(Payload::Inline(bytes));
    }
    let writer = blobs::Writer::create()?;
    for chunk in bytes.chunks(CHUNK_BYTES as usize) {
        writer.write(chunk)?;
    }
    let digest = blobs::Writer::finish(writer)?;
    Ok(Payload::Blob((digest, bytes.len() as u64)))
}

/// Builds the result of `describe`.
#[doc(hidden)]
pub fn descriptor<A: Agent>() -> contract::Descriptor {
    contract::Descriptor {
        name: A::NAME.into(),
        capabilities: A::CAPABILITIES.iter().map(|name| (*name).into()).collect(),
    }
}

/// Exports a type that implements [`Agent`](crate::agent::Agent) as the component.
#[macro_export]
macro_rules! export_agent {
    ($agent:ty) => {
        std::thread_local! {
            // Guests are single-threaded, so this is the only instance.
            static QUORATE_AGENT: std::cell::RefCell<Option<$agent>> =
                const { std::cell::RefCell::new(None) };
        }

        #[doc(hidden)]
        struct QuorateComponent;

        impl $crate::agent::contract::Guest for QuorateComponent {
            fn describe() -> $crate::agent::contract::Descriptor {
                $crate::agent::descriptor::<$agent>()
            }

            fn handle(
                work: $crate::agent::Work,
            ) -> Result<$crate::agent::Payload, $crate::Fault> {
                QUORATE_AGENT.with_borrow_mut(|agent| {
                    let agent =
                        agent.get_or_insert_with(<$agent as $crate::agent::Agent>::start);
                    $crate::agent::Agent::handle(agent, work)
                })
            }
        }

        $crate::exported::agent::export_agent!(
            QuorateComponent with_types_in $crate::exported::agent
        );
    };
}
