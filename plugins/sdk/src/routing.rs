//! Balancers that see their endpoints, the request and the response.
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
mod decision;
mod endpoint;
mod pool;
mod prefix_cache;
mod select;
mod testing;
mod work;

#[doc(hidden)]
pub use self::component::Component;
pub use self::decision::{Decision, Rejection};
pub use self::endpoint::{Endpoint, Metric};
pub use self::prefix_cache::PrefixCache;
pub use self::select::{least_loaded, lowest_score, rendezvous, rendezvous_hash};
pub use self::testing::TestPool;
pub use self::work::{Inputs, Work};
/// The bindings of `quorate:balancer`.
pub use crate::bindings::balancing::exports::quorate::balancer::balancing as contract;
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

    /// Chooses one of `endpoints`, which is never empty, has no skipped endpoint, and has no
    /// particular order. With `None`, the work waits, and the policy is asked again.
    fn choose<'a>(&mut self, work: &Work, endpoints: &'a [Endpoint]) -> Option<&'a Endpoint> {
        least_loaded(work, endpoints)
    }

    /// Implement this in place of [`Policy::choose`] to reject work. `endpoints` ends with the
    /// [skipped](Endpoint::is_skipped) ones, so that you can tell a busy server from a missing one.
    fn decide<'a>(&mut self, work: &Work, endpoints: &'a [Endpoint]) -> Decision<'a> {
        match &endpoints[..endpoints.partition_point(|endpoint| !endpoint.is_skipped())] {
            [] => Decision::Wait,
            allowed => self.choose(work, allowed).into(),
        }
    }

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
    /// How the attempt ended. A 4xx status is `Refused`.
    pub outcome: Outcome,
    /// The status of an HTTP response.
    pub status: Option<u16>,
    /// The delay in that response's `Retry-After`.
    pub retry_after_ms: Option<u32>,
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
/// | `export_routing!("name", decide = f)` | `fn<'a>(&Work, &'a [Endpoint]) -> Decision<'a>`, as in [`Policy::decide`](crate::routing::Policy::decide) |
/// | `export_routing!(Type)` | An implementation of [`Policy`](crate::routing::Policy) |
///
/// The first three forms define the type `ExportedPolicy`, for [`TestPool`](crate::routing::TestPool).
/// They take the optional [`Inputs`](crate::routing::Inputs) as further arguments, such as
/// `metrics = true`, `headers = ["x-user"]` and `attributes = ["body:/model"]`.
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
        $crate::export_routing!(@function $name, [$($input = $value),*], {
            fn choose<'a>(
                &mut self,
                work: &$crate::routing::Work,
                endpoints: &'a [$crate::routing::Endpoint],
            ) -> ::core::option::Option<&'a $crate::routing::Endpoint> {
                ($choose)(work, endpoints)
            }
        });
    };
    ($name:literal, decide = $decide:expr $(, $input:ident = $value:expr)* $(,)?) => {
        $crate::export_routing!(@function $name, [$($input = $value),*], {
            fn decide<'a>(
                &mut self,
                work: &$crate::routing::Work,
                endpoints: &'a [$crate::routing::Endpoint],
            ) -> $crate::routing::Decision<'a> {
                ($decide)(work, endpoints)
            }
        });
    };
    (@function $name:literal, [$($input:ident = $value:expr),*], { $method:item }) => {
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

            $method
        }

        $crate::export_routing!(ExportedPolicy);
    };
    ($policy:ty) => {
        #[doc(hidden)]
        type QuorateComponent = $crate::routing::Component<$policy>;
        $crate::exported::balancing::export_balancing!(
            QuorateComponent with_types_in $crate::exported::balancing
        );
    };
}
