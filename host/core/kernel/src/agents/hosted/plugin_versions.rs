//! Tells the log the version of each plugin, by which a deploy resumes the runs that have paused.
//!
//! The version is the start of the component's digest. A change is reported, because registering
//! again would end the running attempts.

use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::{Digest, Request};

use super::HostedAgents;
use crate::context::Ctx;

impl HostedAgents {
    /// The version of an agent's component, once the cluster can record it. A worker from source has
    /// versions of its own.
    pub(super) fn plugin_version(&self, cx: &Ctx<'_>, index: usize) -> Option<String> {
        if !cx.supports(FEATURE_LEVEL_SAFE_RUNS) || self.is_from_source(index) {
            return None;
        }

        let digest = self.versions.current(index);
        if digest == Digest::default() {
            // The agent runs the component of the config file.
            return self.local(cx.config, index)?.profile.version.clone();
        }
        Some(digest.short())
    }

    /// Reports a plugin's version, unless the log has it.
    pub(super) fn report_plugin_version(&self, cx: &mut Ctx<'_>, index: usize) {
        let Some((agent, incarnation)) = self.table.registration(index) else { return };
        let Some(record) = cx.view.agent(agent) else { return };
        let version = self.plugin_version(cx, index);

        let is_live = record.incarnation == incarnation && record.retired.is_none();
        if is_live && version.is_some() && version != record.profile.version {
            let capabilities = self.versions.capabilities(cx.config, index);
            cx.report(Request::SetCapabilities { agent, incarnation, capabilities, version });
        }
    }
}
