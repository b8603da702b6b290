//! Bindings for `quorate:cluster/agent`, which also serve components of `quorate:agent/agent`.
//! Async imports suspend the fiber; any import may trap.

wasmtime::component::bindgen!({
    world: "quorate:cluster/agent",
    path: ["../../../wit/common", "../../../wit/host", "../../../wit/agent", "../../../wit/cluster"],
    imports: {
        "quorate:host/clock.sleep-ms": async | trappable,
        "quorate:host/blobs.[static]reader.open": async | trappable,
        "quorate:host/blobs.[static]writer.finish": async | trappable,
        "quorate:host/keys": async | trappable,
        "quorate:host/calls": async | trappable,
        "quorate:host/http": async | trappable,
        "quorate:cluster/swarms": async | trappable,
        "quorate:cluster/registry.find": async | trappable,
        default: trappable,
    },
    exports: { default: async },
    with: {
        "quorate:host/blobs.reader": crate::agent::blobs::Reader,
        "quorate:host/blobs.writer": crate::agent::blobs::Writer,
    },
});
