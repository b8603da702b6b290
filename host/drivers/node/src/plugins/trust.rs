//! Decides which components may run on this node, based on their signatures.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use quorate_kernel::{Preparation, PreparationError};
use quorate_types::plugin::{BuiltinPlugins, Manifest, PluginOrigin, SignatureStatus};
use quorate_types::{Digest, Payload};
use quorate_wasm::builtin::{self, World};
use quorate_wasm::conformance::exported_world;
use quorate_wasm::source::signed_part;

use crate::state_file::StateFile;

/// The state file with the digests of the built-in components of every binary that has run here.
pub(crate) const BUILTINS_FILE: &str = "shipped";

/// The build of the plugins is reproducible, so a release has the same digests on every machine.
const RELEASED_BUILTINS: &str = include_str!("released_builtins.txt");

const UNSIGNED: &str = "the component is not signed; run `quorate plugin sign FILE --version 1.0.0`, or set `unsigned = \
 true` under [plugins] (a newer release's built-in plugins need neither once every node runs that \
 release)";

/// Verifies components against the node's config and the cluster's trusted publishers.
#[derive(Clone)]
pub(crate) struct TrustPolicy {
    unsigned: bool,
    /// Built-in components, which need no signature.
    builtins: Arc<BTreeSet<Digest>>,
    /// Built-in components of the releases, and of earlier binaries on this node. They may still be
    /// deployed in a slot.
    earlier: Arc<BTreeSet<Digest>>,
}

#[derive(Default)]
pub(crate) struct Provenance {
    /// The publisher and version, to be recorded in the log.
    pub(crate) origin: Option<PluginOrigin>,
    /// The signed manifest, if it is enforced.
    pub(crate) manifest: Option<Manifest>,
}

impl Provenance {
    /// Whether the log has accepted this plugin from this publisher.
    pub(crate) fn was_validated(&self, preparation: &Preparation) -> bool {
        let newest = preparation.trust.newest.iter();
        let mut pairs = newest.filter_map(|used| Some((used, self.manifest.as_ref()?)));
        pairs.any(|(used, own)| (used.publisher, &used.name) == (own.publisher, &own.name))
    }

    /// Checks that the publisher of an enforced manifest is trusted with the grants in it.
    pub(crate) fn check_publisher(
        &self,
        preparation: &Preparation,
    ) -> Result<(), PreparationError> {
        let Some(manifest) = &self.manifest else { return Ok(()) };
        preparation.trust.check_publisher(manifest).map_err(PreparationError::Denied)
    }
}

impl TrustPolicy {
    pub(crate) fn new(unsigned: bool) -> Self {
        let builtins = builtin::all().iter().map(|one| Digest::of(one.bytes)).collect();
        Self {
            unsigned,
            builtins: Arc::new(builtins),
            earlier: Arc::new(released_builtins().collect()),
        }
    }

    /// Loads the earlier built-in digests from `state_file`, and adds this binary's to the file.
    pub(crate) fn with_state_file(self, state_file: &StateFile) -> Self {
        let recorded = recorded_builtins(state_file);
        if !self.builtins.is_subset(&recorded) {
            let all: Vec<u8> = recorded.union(&self.builtins).flat_map(|digest| digest.0).collect();
            if let Err(error) = state_file.write(&all) {
                tracing::warn!(%error, "cannot record the digests of the built-in plugins");
            }
        }

        let earlier = recorded.union(&self.earlier).copied().collect();
        Self { earlier: Arc::new(earlier), ..self }
    }

    pub(crate) fn verify(
        &self,
        world: &str,
        preparation: &Preparation,
        component: &[u8],
    ) -> Result<Provenance, PreparationError> {
        let denied = |reason: String| Err(PreparationError::Denied(reason));
        if let Ok(found) = exported_world(component)
            && found.name() != world
        {
            let next = match found {
                World::Agent => "use `quorate agent apply`",
                World::Balancer if world == World::Failure.name() => {
                    "use `quorate policy apply --slot balancer`"
                }
                World::Balancer => "use `quorate policy apply`",
                World::Failure => "use `quorate policy apply --slot failure`",
            };
            return denied(format!(
                "this is a component for `{}`, not for `{world}`; {next}",
                found.name()
            ));
        }
        let digest = &preparation.digest;
        let is_builtin = self.builtins.contains(digest)
            || preparation.is_committed() && self.earlier.contains(digest);
        let trust = &preparation.trust;
        let manifest = match quorate_signing::verify_plugin(signed_part(component)) {
            Ok(manifest) => manifest,
            Err(error) => return denied(error.to_string()),
        };
        let Some(manifest) = manifest else {
            return if self.unsigned || is_builtin {
                Ok(Provenance::default())
            } else {
                denied(UNSIGNED.to_owned())
            };
        };
        if manifest.world != world {
            return denied(format!("the component is signed for world `{}`", manifest.world));
        }
        // The component would be accepted without its signature, so the manifest is not enforced.
        if self.unsigned {
            return Ok(Provenance { origin: trust.check(&manifest).ok(), manifest: None });
        }
        let origin = if preparation.is_committed() {
            trust.check_committed(&manifest).map(|()| None)
        } else {
            trust.check(&manifest).map(Some)
        };
        let origin = origin.map_err(PreparationError::Denied)?;
        Ok(Provenance { origin, manifest: Some(manifest) })
    }

    /// Returns the signature status of a component that the config file names.
    pub(crate) fn signature(&self, component: &[u8]) -> Result<SignatureStatus, String> {
        if self.unsigned || self.builtins.contains(&Digest::of(component)) {
            return Ok(SignatureStatus::NotRequired);
        }
        let manifest = quorate_signing::verify_plugin(signed_part(component))
            .map_err(|error| error.to_string())?;
        Ok(manifest.map(Box::new).map_or(SignatureStatus::Missing, SignatureStatus::Signed))
    }
}

/// A node that was restored, or that joined after an upgrade, has not run the release that stored
/// a built-in plugin.
fn released_builtins() -> impl Iterator<Item = Digest> {
    let lines = RELEASED_BUILTINS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.parse().unwrap_or_else(|_error| panic!("`{line}` is not a digest")))
}

fn recorded_builtins(state_file: &StateFile) -> BTreeSet<Digest> {
    let stored = state_file.read();
    let (digests, _torn) = stored.as_chunks::<32>();
    digests.iter().copied().map(Digest).collect()
}

/// Returns this binary's built-in plugins, and those of the releases and of the other binaries that
/// ran in `data_dir`.
pub fn builtin_plugins(data_dir: &Path) -> BuiltinPlugins {
    let mut plugins = BuiltinPlugins::default();
    plugins.earlier = recorded_builtins(&StateFile::of(data_dir, BUILTINS_FILE));
    plugins.earlier.extend(released_builtins());

    for own in builtin::all() {
        plugins.earlier.remove(&Digest::of(own.bytes));
        plugins.components.insert(own.name.to_owned(), Payload::Inline(own.bytes.into()));
    }
    plugins
}

/// Returns a component's signer, if the log has ever accepted the plugin from that publisher.
pub(crate) fn accepted_origin(preparation: &Preparation, component: &[u8]) -> Option<PluginOrigin> {
    let origin = quorate_signing::verify_plugin(signed_part(component)).ok()??.origin();
    let mut accepted = preparation.trust.newest.iter().chain(&preparation.trust.in_canary);

    accepted
        .any(|used| (used.publisher, &used.name) == (origin.publisher, &origin.name))
        .then_some(origin)
}

/// Returns the name in a component's signature, whether or not its publisher is trusted.
pub(crate) fn signed_name(component: &[u8]) -> Option<String> {
    Some(quorate_signing::verify_plugin(signed_part(component)).ok()??.name)
}

/// Names a WASI program, which does not name itself: as it was signed, or else after its file.
pub fn program_name(component: &[u8], file: &Path) -> String {
    let stem = || file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    signed_name(component).unwrap_or_else(stem)
}

#[cfg(test)]
mod tests {
    use quorate_kernel::DryRun;
    use quorate_types::plugin::Trust;

    use super::*;

    #[test]
    fn earlier_builtin_is_accepted_only_where_deployed() {
        let dir = tempfile::tempdir().expect("a folder");
        let state_file = |dir: &Path| StateFile::of(dir, "shipped");
        let earlier = Digest::of(b"another build of it");
        state_file(dir.path()).write(&earlier.0).expect("written");
        let trust_policy = || TrustPolicy::new(false).with_state_file(&state_file(dir.path()));
        let component = builtin::find("least-used").expect("built in").bytes;
        let provenance = |trust_policy: &TrustPolicy, dry_run: Option<DryRun>| {
            let preparation = Preparation {
                slot: "balancer".to_owned(),
                digest: earlier,
                allow_slow: false,
                trust: Trust::default(),
                dry_run,
                in_use: BTreeSet::new(),
                deployment: None,
                upgrades: Vec::new(),
            };
            trust_policy.verify("balancer", &preparation, component).is_ok()
        };
        // The second start reads the file that the first one wrote.
        for trust_policy in [trust_policy(), trust_policy()] {
            assert!(provenance(&trust_policy, None), "a deployed component stays");
            assert!(
                !provenance(&trust_policy, Some(DryRun::default())),
                "a new deployment is denied"
            );
        }
        assert!(!provenance(&TrustPolicy::new(false), None), "an unknown digest is denied");
    }
}
