//! Bindings that wasmtime generates for the policy worlds, each with its own copy of shared types.

pub(crate) mod policy {
    wasmtime::component::bindgen!({
        world: "quorate:balancer/policy",
        path: ["../../../wit/common", "../../../wit/balancer"],
    });
}

pub(crate) mod policy_v0_2 {
    wasmtime::component::bindgen!({
        world: "quorate:balancer/policy",
        path: ["../../../wit/common", "../../../wit/balancer-0.2.0"],
    });
}

pub(crate) mod policy_v0_3 {
    wasmtime::component::bindgen!({
        world: "quorate:balancer/policy",
        path: ["../../../wit/common", "../../../wit/balancer-0.3.0"],
    });
}

pub(crate) mod failure_v0_0 {
    wasmtime::component::bindgen!({
        world: "quorate:failure/failure-policy",
        path: ["../../../wit/common", "../../../wit/failure-0.0.1"],
    });
}

pub(crate) mod failure {
    wasmtime::component::bindgen!({
        world: "quorate:failure/failure-policy",
        path: ["../../../wit/common", "../../../wit/failure"],
    });
}
