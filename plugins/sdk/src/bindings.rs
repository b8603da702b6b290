//! Bindings that wit-bindgen generates for each world. Shared types are generated once.

#![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated from wit/")]

pub mod policy {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/balancer"],
        world: "quorate:balancer/policy",
        generate_all,
        additional_derives: [PartialEq, Eq],
        pub_export_macro: true,
        export_macro_name: "export_policy",
        default_bindings_module: "quorate_sdk::exported::policy",
    });
}

pub mod routing {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/balancer-0.2.0"],
        // The generated macros are named after the world, and both versions share its name.
        inline: "package quorate:sdk; world router { export quorate:balancer/balancing@0.2.0; }",
        world: "quorate:sdk/router",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::policy::quorate::common::types },
        pub_export_macro: true,
        export_macro_name: "export_router",
        default_bindings_module: "quorate_sdk::exported::routing",
    });
}

pub mod deciding {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/balancer-0.3.0"],
        inline: "package quorate:sdk; world decider { export quorate:balancer/balancing@0.3.0; }",
        world: "quorate:sdk/decider",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::policy::quorate::common::types },
        pub_export_macro: true,
        export_macro_name: "export_decider",
        default_bindings_module: "quorate_sdk::exported::deciding",
    });
}

pub mod agent {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/host", "wit/agent", "wit/cluster", "wit/actions", "wit/workflow"],
        world: "quorate:workflow/agent",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::policy::quorate::common::types },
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
        with: { "quorate:common/types@0.1.0": crate::bindings::policy::quorate::common::types },
    });
}

pub mod session {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/session"],
        inline: "package quorate:sdk; world sessions { import quorate:session/session@0.1.0; }",
        world: "quorate:sdk/sessions",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::policy::quorate::common::types },
        additional_derives: [Default],
    });
}

pub mod metrics {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/metrics"],
        inline: "package quorate:sdk; world reporting { import quorate:metrics/metrics@0.1.0; }",
        world: "quorate:sdk/reporting",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::policy::quorate::common::types },
    });
}

pub mod failure {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/failure-0.0.1"],
        world: "quorate:failure/failure-policy",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::policy::quorate::common::types },
        additional_derives: [PartialEq, Eq],
        pub_export_macro: true,
        export_macro_name: "export_judge",
        default_bindings_module: "quorate_sdk::exported::failure",
    });
}

pub mod handling {
    wit_bindgen::generate!({
        path: ["wit/common", "wit/failure"],
        // The generated macros are named after the world, and both versions share its name.
        inline: "package quorate:sdk; world handler { export quorate:failure/handling@0.1.0; }",
        world: "quorate:sdk/handler",
        generate_all,
        with: { "quorate:common/types@0.1.0": crate::bindings::policy::quorate::common::types },
        additional_derives: [PartialEq, Eq],
        pub_export_macro: true,
        export_macro_name: "export_handling",
        default_bindings_module: "quorate_sdk::exported::handling",
    });
}
