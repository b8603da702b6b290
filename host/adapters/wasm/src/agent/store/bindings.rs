//! Bindings for all interfaces of agents, which serve components of every agent world.
//! Async imports suspend the fiber; any import may trap.

wasmtime::component::bindgen!({
    inline: "package quorate:node; world agent {
        include quorate:workflow/agent@0.1.0;
        import quorate:replay/replay@0.1.0;
        import quorate:session/session@0.1.0;
        import quorate:metrics/metrics@0.1.0;
    }",
    world: "quorate:node/agent",
    path: [
        "../../../wit/common", "../../../wit/host", "../../../wit/agent", "../../../wit/cluster",
        "../../../wit/actions", "../../../wit/workflow", "../../../wit/replay",
        "../../../wit/session", "../../../wit/metrics",
    ],
    imports: {
        "quorate:host/clock.sleep-ms": async | trappable,
        "quorate:host/blobs.[static]reader.open": async | trappable,
        "quorate:host/blobs.[static]writer.finish": async | trappable,
        "quorate:host/keys": async | trappable,
        "quorate:host/calls": async | trappable,
        "quorate:host/http": async | trappable,
        "quorate:cluster/swarms": async | trappable,
        "quorate:cluster/registry.find": async | trappable,
        "quorate:actions/tasks": async | trappable,
        "quorate:actions/locks.acquire": async | trappable,
        "quorate:actions/locks.[method]lock.is-held": async | trappable,
        "quorate:actions/locks.[method]lock.release": async | trappable,
        "quorate:actions/locks.[drop]lock": async | trappable,
        "quorate:actions/membership": async | trappable,
        "quorate:actions/council": async | trappable,
        "quorate:workflow/journal.key": trappable,
        "quorate:workflow/journal.is-cancelling": trappable,
        "quorate:workflow/journal": async | trappable,
        "quorate:replay/replay.set-strict": trappable,
        "quorate:replay/replay": async | trappable,
        "quorate:session/session.get": async | trappable,
        "quorate:session/session.set": async | trappable,
        "quorate:session/session.delete": async | trappable,
        "quorate:session/session.keys": async | trappable,
        "quorate:session/session.emit": async | trappable,
        "quorate:session/session.send": async | trappable,
        default: trappable,
    },
    exports: { default: async },
    with: {
        "quorate:actions/locks.lock": crate::agent::store::resources::Lock,
        "quorate:host/blobs.reader": crate::agent::store::resources::Reader,
        "quorate:host/blobs.writer": crate::agent::store::resources::Writer,
    },
});
