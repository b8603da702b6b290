//! Bindings that wasmtime generates for the policy worlds, each with its own copy of shared types.

pub(crate) mod policy {
    wasmtime::component::bindgen!({
        world: "quorate:balancer/policy",
        path: ["../../../wit/common", "../../../wit/balancer"],
    });
}

pub(crate) mod failure {
    wasmtime::component::bindgen!({
        world: "quorate:failure/failure-policy",
        path: ["../../../wit/common", "../../../wit/failure"],
    });
}
