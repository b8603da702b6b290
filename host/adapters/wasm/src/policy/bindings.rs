//! Bindings that wasmtime generates for the policy worlds, each with its own copy of shared types.

/// The world `quorate:balancer/policy`.
pub(crate) mod policy {
    wasmtime::component::bindgen!({
        world: "quorate:balancer/policy",
        path: ["../../../wit/common", "../../../wit/balancer"],
    });
}

/// The world `quorate:failure/failure-policy`.
pub(crate) mod failure {
    wasmtime::component::bindgen!({
        world: "quorate:failure/failure-policy",
        path: ["../../../wit/common", "../../../wit/failure"],
    });
}
