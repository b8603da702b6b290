//! The components embedded in the binary. `build.rs` compiles them from `plugins/`.

/// The WIT world that a component implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum World {
    /// A load-balancing policy.
    Balancer,
    /// An agent.
    Agent,
    /// A failure policy.
    Failure,
}

impl World {
    /// Returns the name used in manifests.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Balancer => "balancer",
            Self::Agent => "agent",
            Self::Failure => "failure",
        }
    }
}

/// A built-in component.
#[derive(Clone, Copy, Debug)]
pub struct Builtin {
    /// The name, as also returned by `describe`.
    pub name: &'static str,
    /// The world that the component implements.
    pub world: World,
    /// The component binary.
    pub bytes: &'static [u8],
}

macro_rules! builtin {
    ($name:literal, $world:ident) => {
        Builtin {
            name: $name,
            world: World::$world,
            bytes: include_bytes!(concat!(env!("OUT_DIR"), "/", $name, ".wasm")),
        }
    };
}

static BUILTINS: [Builtin; 19] = [
    builtin!("round-robin", Balancer),
    builtin!("least-used", Balancer),
    builtin!("load-aware", Balancer),
    builtin!("softmax", Balancer),
    builtin!("q-learning", Balancer),
    builtin!("bandit", Balancer),
    builtin!("peak-ewma", Balancer),
    builtin!("weighted", Balancer),
    builtin!("least-connections", Balancer),
    builtin!("prequal", Balancer),
    builtin!("bounded-hash", Balancer),
    builtin!("prefix-cache", Balancer),
    builtin!("zone", Balancer),
    builtin!("standard", Failure),
    builtin!("fixed-retry", Failure),
    builtin!("adaptive-retry", Failure),
    builtin!("code-indexer", Agent),
    builtin!("code-searcher", Agent),
    builtin!("dev-echo", Agent),
];

/// Components for tests, built from `plugins/testing/` and `plugins/examples/`. They are not in [`all`].
pub mod testing {
    /// The balancer `fragile`, which routes by model and traps when a request asks it to.
    pub const FRAGILE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/fragile.wasm"));
    /// The example balancer `by-model`.
    pub const BY_MODEL: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/by-model.wasm"));
    /// The example balancer `own-first`.
    pub const OWN_FIRST: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/own-first.wasm"));
    /// The example balancer `reserved`.
    pub const RESERVED: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/reserved.wasm"));
    /// The failure policy `misbehaving`, whose configuration selects its faults.
    pub const MISBEHAVING: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/misbehaving.wasm"));
    /// The agent `always-fails`, which has the capability `echo` and fails all work.
    pub const FAILING_AGENT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/always-fails.wasm"));
    /// The agent `actions-probe`, which calls the function of `quorate:actions` that its input names.
    pub const ACTIONS_PROBE: &[u8] =
        include_bytes!(concat!(env!("OUT_DIR"), "/actions-probe.wasm"));
    /// The agent `workflow-probe`, which runs the workflow that its input describes.
    pub const WORKFLOW_PROBE: &[u8] =
        include_bytes!(concat!(env!("OUT_DIR"), "/workflow-probe.wasm"));
    /// The agent `session-probe`, which uses its session and emits events as its input describes.
    pub const SESSION_PROBE: &[u8] =
        include_bytes!(concat!(env!("OUT_DIR"), "/session-probe.wasm"));
    /// The agent `cluster-probe`, which calls the function of `quorate:cluster` that its input names.
    pub const CLUSTER_PROBE: &[u8] =
        include_bytes!(concat!(env!("OUT_DIR"), "/cluster-probe.wasm"));
}

/// Returns all built-in components.
pub fn all() -> &'static [Builtin] {
    &BUILTINS
}

/// Looks up a built-in component by name.
pub fn find(name: &str) -> Option<&'static Builtin> {
    BUILTINS.iter().find(|builtin| builtin.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ComponentInfo;

    #[test]
    fn builtins_are_small_and_have_minimal_imports() {
        for builtin in all() {
            assert!(builtin.bytes.len() < 80 * 1024, "{}: {}", builtin.name, builtin.bytes.len());
            let imports = ComponentInfo::read(builtin.bytes).unwrap().imports;
            let granted: &[&str] = match (builtin.world, builtin.name) {
                (World::Balancer | World::Failure, _) | (World::Agent, "dev-echo") => {
                    &["quorate:common/types@0.1.0"]
                }
                (World::Agent, _) => &["quorate:common/types@0.1.0", "quorate:host/blobs@0.1.0"],
            };
            assert_eq!(imports, granted, "{}", builtin.name);
        }
        assert!(find("peak-ewma").is_some());
        assert!(find("no-such").is_none());
    }
}
