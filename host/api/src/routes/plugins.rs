//! `/v1/plugins`: trusted publishers and the plugin registry. `/v1/audit`: changes and denials.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::IntoResponse as _;
use quorate_types::http::Audit;
use quorate_types::plugin::{Manifest, RegistryChange, Release};
use quorate_types::{Request, RequestError};

use super::council;
use super::tasks::done;
use crate::server::{ApiResult, Context, DEADLINE_MS_DEFAULT, Params, Shared, fetch, json_body};

const AUDIT_DEFAULT: u32 = 100;

pub(crate) async fn registry(State(api): State<Shared>, ctx: Context, params: Params) -> ApiResult {
    let consistency = params.only(&["consistency"])?.consistency()?;
    let registry = fetch!(Registry, api, ctx, Request::Registry(consistency));
    Ok(Json(registry).into_response())
}

pub(crate) async fn change(
    State(api): State<Shared>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let change: RegistryChange = json_body(&api, &headers, body).await?;
    if let RegistryChange::Add(release) = &change {
        check(release, &api.node.get_blob(release.digest).await?)?;
    }
    if let RegistryChange::Heed(decision) = &change {
        council::check_own(&api, ctx, decision).await?;
    }
    done(api.request(Request::ChangeRegistry(change), ctx.deadline_or(DEADLINE_MS_DEFAULT)).await?)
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

pub(crate) async fn audit(State(api): State<Shared>, ctx: Context, params: Params) -> ApiResult {
    let params = params.only(&["limit", "consistency"])?;
    let limit = params.one("limit")?.unwrap_or(AUDIT_DEFAULT);
    let consistency = params.consistency()?;
    let entries = fetch!(Audit, api, ctx, Request::Audit(limit, consistency));
    Ok(Json(Audit { entries }).into_response())
}
