//! Bindings that wasmtime generates for the policy worlds. Most have their own copy of shared types.

pub(crate) mod policy {
    wasmtime::component::bindgen!({
        world: "quorate:balancer/policy",
        path: ["../../../wit/common", "../../../wit/balancer"],
    });
}

pub(crate) mod batching {
    wasmtime::component::bindgen!({
        world: "quorate:batching/policy",
        path: ["../../../wit/common", "../../../wit/balancer", "../../../wit/batching"],
    });
}

pub(crate) mod failure {
    wasmtime::component::bindgen!({
        world: "quorate:failure/failure-policy",
        path: ["../../../wit/common", "../../../wit/failure"],
    });
}

pub(crate) mod policy_v0_1 {
    wasmtime::component::bindgen!({
        world: "quorate:balancer/policy",
        path: ["../../../wit/common", "src/policy/abi/v0_1.wit"],
        with: { "quorate:common/types": crate::policy::bindings::batching::quorate::common::types },
    });
}

pub(crate) mod policy_v0_2 {
    wasmtime::component::bindgen!({
        world: "quorate:balancer/policy",
        path: ["../../../wit/common", "src/policy/abi/v0_2.wit"],
    });
}

pub(crate) mod failure_v0_0 {
    wasmtime::component::bindgen!({
        world: "quorate:failure/failure-policy",
        path: ["../../../wit/common", "src/policy/abi/failure_v0_0.wit"],
    });
}
