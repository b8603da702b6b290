//! `/v1/plugins`: trusted publishers and the plugin registry. `/v1/audit`: changes and denials.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::IntoResponse as _;
use quorate_types::http::Audit;
use quorate_types::plugin::{LibraryChange, Manifest, Release};
use quorate_types::{Refusal, Request};

use crate::council;
use crate::failure::Answer;
use crate::params::Params;
use crate::state::{Asked, DEADLINE_MS_DEFAULT, Shared, answered};
use crate::tasks::{done, json_body};

const AUDIT_DEFAULT: u32 = 100;

/// `GET /v1/plugins`
pub(crate) async fn library(State(api): State<Shared>, asked: Asked, params: Params) -> Answer {
    let consistency = params.only(&["consistency"])?.consistency()?;
    let library = answered!(Library, api, asked, Request::Library(consistency));
    Ok(Json(library).into_response())
}

/// `POST /v1/plugins`
pub(crate) async fn change(
    State(api): State<Shared>,
    asked: Asked,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let change: LibraryChange = json_body(&api, &headers, body).await?;
    if let LibraryChange::Add(release) = &change {
        check(release, &api.door.get_blob(release.digest).await?)?;
    }
    if let LibraryChange::Heed(heed) = &change {
        council::check_own(&api, asked, heed).await?;
    }
    done(api.ask(Request::ChangeLibrary(change), asked.deadline_or(DEADLINE_MS_DEFAULT)).await?)
}

/// Checks that the release metadata matches the manifest that the publisher signed.
fn check(release: &Release, component: &[u8]) -> Result<(), Refusal> {
    let wrong = |why: &str| Refusal::Invalid(format!("blob {}: {why}", release.digest.short()));
    let signed = quorate_proof::open(component).map_err(|error| wrong(&error.to_string()))?;
    let manifest = signed.ok_or_else(|| wrong("the plugin is not signed"))?;
    let size = u64::try_from(component.len()).unwrap_or(u64::MAX);
    let Release { name, version, publisher, size: stated, .. } = release;
    if (&manifest.name, &manifest.version, &manifest.publisher, &size)
        == (name, version, publisher, stated)
    {
        return Ok(());
    }
    let Manifest { name, version, publisher, .. } = manifest;
    Err(wrong(&format!("the signed manifest is for `{name}` {version} by {publisher}, {size} bytes")))
}

/// `GET /v1/audit`
pub(crate) async fn audit(State(api): State<Shared>, asked: Asked, params: Params) -> Answer {
    let params = params.only(&["limit", "consistency"])?;
    let limit = params.one("limit")?.unwrap_or(AUDIT_DEFAULT);
    let consistency = params.consistency()?;
    let entries = answered!(Audit, api, asked, Request::Audit(limit, consistency));
    Ok(Json(Audit { entries }).into_response())
}
