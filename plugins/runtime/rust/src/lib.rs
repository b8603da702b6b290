//! The part of `quorate-sdk` that balancers use. Start with [`routing`].

pub mod config;
pub mod routing;
pub mod splitmix;

mod bindings {
    pub mod balancing {
        wit_bindgen::generate!({
            path: "../wit",
            world: "policy",
            generate_all,
            additional_derives: [PartialEq],
            pub_export_macro: true,
            export_macro_name: "export_balancing",
            default_bindings_module: "quorate_sdk::exported::balancing",
        });
    }
}

pub use bindings::balancing::quorate::common::types::{Fault, Outcome, Slot, Snapshot};
pub use config::Config;
pub use splitmix::SplitMix64;

/// Internal items used by the export macro.
#[doc(hidden)]
pub mod exported {
    pub use crate::bindings::balancing;
}

/// Creates a fault for invalid input, which is not retried.
pub fn invalid(why: &str) -> Fault {
    Fault::Invalid(why.into())
}
