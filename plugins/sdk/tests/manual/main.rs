//! The manual's examples of plugins, each with the context that its page leaves out.
//!
//! The modules only have to compile. `tests/manual/rust.py` checks that they match the pages.
//! A crate can export only one policy, so each whole policy has a test target in `Cargo.toml`.

#![allow(dead_code, unused_variables, reason = "a page explains a value instead of using it")]
#![allow(clippy::needless_return, reason = "an excerpt can be from the middle of a function")]

#[rustfmt::skip]
mod hosted_workflows;
#[rustfmt::skip]
mod writing_agents;
#[rustfmt::skip]
mod writing_agents_sdk;

/// The bindings of an agent from `quorate plugin new`, which does not use the SDK.
#[allow(unreachable_pub, clippy::all, reason = "generated from wit/")]
mod template {
    wit_bindgen::generate!({
        path: [
            "wit/common", "wit/host", "wit/agent", "wit/cluster", "wit/actions", "wit/workflow",
            "wit/replay", "wit/session",
        ],
        inline: "package quorate:manual;
            world project {
                include quorate:workflow/agent@0.1.0;
                import quorate:replay/replay@0.1.0;
                import quorate:session/session@0.1.0;
            }",
        world: "quorate:manual/project",
        generate_all,
    });
}
