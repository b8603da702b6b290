//! Bindings that wit-bindgen generates for each world. Shared types are generated once.

#![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated from wit/")]

pub mod balancing {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/balancer"],
        world: "quorate:balancer/policy",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::batching::quorate::common::types },
        pub_export_macro: true,
        export_macro_name: "export_balancing",
        default_bindings_module: "quorate_sdk::exported::balancing",
    });
}

pub mod batching {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/balancer", "wit/batching"],
        // The package's own world also exports `balancing`, whose macros a crate can define once.
        inline: "package quorate:sdk; world batcher { export quorate:batching/batching@0.1.0; }",
        world: "quorate:sdk/batcher",
        generate_all,
        // The other modules use these shared types, so all of them are needed.
        generate_unused_types: true,
        additional_derives: [PartialEq, Eq],
        pub_export_macro: true,
        export_macro_name: "export_batching",
        default_bindings_module: "quorate_sdk::exported::batching",
    });
}

pub mod agent {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/host", "wit/agent", "wit/cluster", "wit/actions", "wit/workflow"],
        world: "quorate:workflow/agent",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::batching::quorate::common::types },
        pub_export_macro: true,
        export_macro_name: "export_agent",
        default_bindings_module: "quorate_sdk::exported::agent",
    });
}

pub mod replay {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/replay"],
        inline: "package quorate:sdk; world replaying { import quorate:replay/replay@0.1.0; }",
        world: "quorate:sdk/replaying",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::batching::quorate::common::types },
    });
}

pub mod session {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/session"],
        inline: "package quorate:sdk; world sessions { import quorate:session/session@0.1.0; }",
        world: "quorate:sdk/sessions",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::batching::quorate::common::types },
        additional_derives: [Default],
    });
}

pub mod metrics {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/metrics"],
        inline: "package quorate:sdk; world reporting { import quorate:metrics/metrics@0.1.0; }",
        world: "quorate:sdk/reporting",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::batching::quorate::common::types },
    });
}

pub mod handling {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/failure"],
        world: "quorate:failure/failure-policy",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::batching::quorate::common::types },
        additional_derives: [PartialEq, Eq],
        pub_export_macro: true,
        export_macro_name: "export_handling",
        default_bindings_module: "quorate_sdk::exported::handling",
    });
}
