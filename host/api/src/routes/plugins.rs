//! `/v1/plugins`: trusted publishers and the plugin registry. `/v1/audit`: changes and denials.

pub(super) mod policies;

use quorate_types::access::{ADMIN_ACTOR, AuditDetail, Role};
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::layers::Layers;
use quorate_types::plugin::{BuiltinPlugins, Manifest, PluginRegistry, RegistryChange, Release};
use quorate_types::service::op;
use quorate_types::{Request, RequestError};
use schemars::JsonSchema;
use serde::Serialize;

use crate::routes::cluster::council;
use crate::server::answer::{Json, NoContent};
use crate::server::{ApiResult, Input};

const AUDIT_DEFAULT: u32 = 100;

pub(crate) async fn registry(input: &Input) -> ApiResult<Json<PluginRegistry>> {
    let request = op::plugin_registry(input.params.consistency()?);
    Ok(Json(input.request(request).await?))
}

pub(crate) async fn builtin(input: &Input) -> ApiResult<Json<BuiltinPlugins>> {
    Ok(Json(input.api.options.builtin_plugins.clone()))
}

pub(crate) async fn change(input: &Input, change: RegistryChange) -> ApiResult<NoContent> {
    match &change {
        RegistryChange::Trust(publisher) => input.audit("trust", publisher.key),
        RegistryChange::Distrust(key) => input.audit("distrust", key),
        RegistryChange::Add(new) => input.audit("add", format!("{}@{}", new.name, new.version)),
        RegistryChange::Remove(name, version) => input.audit("remove", format!("{name}@{version}")),
        RegistryChange::Heed(_) => input.audit("follow", "decision"),
    }

    if matches!(change, RegistryChange::Trust(_) | RegistryChange::Distrust(_)) {
        input.access.check_role(Role::Admin, "a change to the trusted publishers")?;
    }
    if let RegistryChange::Add(release) = &change {
        let component = input.api.node.get_blob(release.digest).await?;
        check(release, &component)?;
        retain_layers(input, &component).await?;
    }
    if let RegistryChange::Heed(decision) = &change {
        council::check_own(input, decision).await?;
    }
    input.commit(Request::ChangeRegistry(change)).await
}

/// Makes sure that the cluster stores the layers of a worker's manifest, and will keep them.
async fn retain_layers(input: &Input, component: &[u8]) -> Result<(), RequestError> {
    let node = &input.api.node;
    let level = node.feature_level();
    if Layers::of(component).is_some() && level < FEATURE_LEVEL_SAFE_RUNS {
        return Err(RequestError::Invalid(format!(
            "this worker needs feature level {FEATURE_LEVEL_SAFE_RUNS}, and the cluster has {level}; \
             upgrade every node, and run `quorate cluster feature-level raise`"
        )));
    }

    for layer in Layers::named_by(component) {
        node.retain_blob(layer, input.deadline()).await?;
    }
    Ok(())
}

/// Checks that the release metadata matches the manifest that the publisher signed.
fn check(release: &Release, component: &[u8]) -> Result<(), RequestError> {
    let wrong =
        |why: &str| RequestError::Invalid(format!("blob {}: {why}", release.digest.short()));
    let signed =
        quorate_signing::verify_plugin(component).map_err(|error| wrong(&error.to_string()))?;
    let manifest = signed.ok_or_else(|| wrong("the plugin is not signed"))?;
    let size = u64::try_from(component.len()).unwrap_or(u64::MAX);
    let Release { name, version, publisher, size: stated, .. } = release;
    if (&manifest.name, &manifest.version, &manifest.publisher, &size)
        == (name, version, publisher, stated)
    {
        return Ok(());
    }
    let Manifest { name, version, publisher, .. } = manifest;
    Err(wrong(&format!(
        "the signed manifest is for `{name}` {version} by {publisher}, {size} bytes"
    )))
}

/// Recent changes and denials, newest first.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Audit {
    entries: Vec<AuditDetail>,
}

pub(crate) async fn audit(input: &Input) -> ApiResult<Json<Audit>> {
    let limit = input.params.one("limit")?.unwrap_or(AUDIT_DEFAULT);
    let all_actors = input.params.flag("actors")? == Some(true);
    let request = op::audit_log(limit, input.params.consistency()?);
    let mut entries = input.request(request).await?;
    // Clients from before tokens reject the field, and must work until a token has been used.
    for entry in &mut entries {
        entry.record.actor.take_if(|actor| !all_actors && actor == ADMIN_ACTOR);
        entry.node.take_if(|_node| !all_actors && entry.record.actor.is_none());
    }
    Ok(Json(Audit { entries }))
}
