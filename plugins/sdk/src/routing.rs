//! Balancers for `quorate:balancer@0.2.0`, which see who their endpoints are and what the work is.
//!
//! A simple policy is one function and one call of [`export_routing!`](crate::export_routing):
//!
//! ```
//! use quorate_sdk::routing::{Endpoint, Work};
//!
//! /// The lowest score wins, and `None` excludes the endpoint.
//! fn score(_work: &Work, endpoint: &Endpoint) -> Option<f64> {
//!     endpoint.metric("queue")
//! }
//!
//! quorate_sdk::export_routing!("shortest-queue", score = score, metrics = true);
//! # fn main() {}
//! ```
//!
//! A policy with a configuration or state implements [`Policy`]. [`TestPool`] runs either kind in
//! native unit tests.

mod component;
mod endpoint;
mod pool;
mod select;
mod testing;
mod work;

#[doc(hidden)]
pub use self::component::Component;
pub use self::endpoint::{Endpoint, Metric};
pub use self::select::{least_loaded, lowest_score, rendezvous, rendezvous_hash};
pub use self::testing::TestPool;
pub use self::work::{Inputs, Work};
pub use crate::bindings::routing::exports::quorate::balancer::balancing as contract;
use crate::{Fault, Outcome};

/// A balancer with a configuration or state. Each node has its own instances, which share nothing.
pub trait Policy: Sized + 'static {
    /// The policy's name.
    const NAME: &'static str;
    /// Identifies the layout of the bytes that [`Policy::save`] writes. Choose a number that no
    /// other policy uses, because a swap offers the old policy's state to the new one.
    const STATE_SCHEMA: u32;
    /// The schemas that [`Policy::restore`] accepts.
    const READS_SCHEMAS: &'static [u32] = &[Self::STATE_SCHEMA];

    /// Creates an instance. `config` is JSON or empty; [`Config`](crate::Config) parses flat objects.
    fn open(config: &[u8]) -> Result<Self, Fault>;

    /// Returns the optional inputs that the policy reads. Called once, after [`Policy::open`].
    fn inputs(&self) -> Inputs {
        Inputs::default()
    }

    /// Chooses one of `endpoints`, which is never empty and has no particular order. With `None`,
    /// the work waits, and the policy is asked again.
    fn choose<'a>(&mut self, work: &Work, endpoints: &'a [Endpoint]) -> Option<&'a Endpoint>;

    /// Reports the end of an attempt, unless its endpoint has left the pool.
    fn observe(&mut self, _endpoint: &Endpoint, _observation: &Observation) {}

    /// Returns the state to pass to the next version; less than 1 MiB.
    fn save(&self) -> Vec<u8> {
        Vec::new()
    }

    /// Takes over the state that a predecessor saved. Called after [`Policy::open`].
    fn restore(&mut self, _schema: u32, _state: &[u8]) -> Result<(), Fault> {
        Ok(())
    }
}

/// The end of an attempt.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Observation {
    /// How the attempt ended.
    pub outcome: Outcome,
    /// The time until the first byte of an HTTP response's body, or else until the end of the
    /// work, in microseconds. 0 if the work never started.
    pub latency_us: u64,
    /// The time until the end of the work, in microseconds.
    pub duration_us: u64,
}

/// Names with their values.
type Labels = Vec<(String, String)>;

/// Searches linearly, because the lists are short and most names already differ in length.
#[inline]
fn find<'a, T>(pairs: &'a [(String, T)], name: &str) -> Option<&'a T> {
    pairs.iter().find(|(known, _)| known == name).map(|(_, value)| value)
}

fn set<T>(pairs: &mut Vec<(String, T)>, name: &str, value: T) {
    pairs.retain(|(known, _)| known != name);
    pairs.push((name.to_owned(), value));
}

/// Exports a balancer as the component.
///
/// | Form | The policy |
/// |---|---|
/// | `export_routing!("name", score = f)` | `fn(&Work, &Endpoint) -> Option<f64>`, applied by [`lowest_score`](crate::routing::lowest_score) |
/// | `export_routing!("name", choose = f)` | `fn<'a>(&Work, &'a [Endpoint]) -> Option<&'a Endpoint>` |
/// | `export_routing!(Type)` | An implementation of [`Policy`](crate::routing::Policy) |
///
/// The first two forms define the type `ExportedPolicy`, for [`TestPool`](crate::routing::TestPool).
/// They take the optional [`Inputs`](crate::routing::Inputs) as further arguments: `metrics = true`,
/// `labels = ["tier"]`, `headers = ["x-user"]`, `prefix_blocks = 8` and `block_bytes = 256`.
#[macro_export]
macro_rules! export_routing {
    ($name:literal, score = $score:expr $(, $input:ident = $value:expr)* $(,)?) => {
        $crate::export_routing!(
            $name,
            choose = |work, endpoints| {
                $crate::routing::lowest_score(work, endpoints, |one| ($score)(work, one))
            }
            $(, $input = $value)*
        );
    };
    ($name:literal, choose = $choose:expr $(, $input:ident = $value:expr)* $(,)?) => {
        struct ExportedPolicy;

        impl $crate::routing::Policy for ExportedPolicy {
            const NAME: &'static str = $name;
            // All policies without state of their own share this schema.
            const STATE_SCHEMA: u32 = 0x464e_0001;

            fn open(config: &[u8]) -> ::core::result::Result<Self, $crate::Fault> {
                $crate::Config::parse(config, &[]).map(|_empty| Self)
            }

            fn inputs(&self) -> $crate::routing::Inputs {
                $crate::routing::Inputs::default()$(.$input($value))*
            }

            fn choose<'a>(
                &mut self,
                work: &$crate::routing::Work,
                endpoints: &'a [$crate::routing::Endpoint],
            ) -> ::core::option::Option<&'a $crate::routing::Endpoint> {
                ($choose)(work, endpoints)
            }
        }

        $crate::export_routing!(ExportedPolicy);
    };
    ($policy:ty) => {
        #[doc(hidden)]
        type QuorateComponent = $crate::routing::Component<$policy>;
        $crate::exported::routing::export_router!(
            QuorateComponent with_types_in $crate::exported::routing
        );
    };
}
