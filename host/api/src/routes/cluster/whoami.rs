//! `/v1/whoami`: the caller's own name, role and namespaces.

use std::collections::BTreeSet;

use quorate_types::access::Role;
use schemars::JsonSchema;
use serde::Serialize;

use crate::server::answer::Json;
use crate::server::{ApiResult, Input};

/// The holder of the request's token.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Caller {
    /// The token's name, as the audit log shows it.
    name: String,
    /// The token's role.
    role: Role,
    /// The namespaces that the token is limited to. Empty for all.
    namespaces: BTreeSet<String>,
    /// If present, the token may call these capabilities and do nothing else, whatever its role.
    #[serde(skip_serializing_if = "Option::is_none")]
    call_only: Option<BTreeSet<String>>,
}

pub(crate) async fn whoami(input: &Input) -> ApiResult<Json<Caller>> {
    // The route needs a role, so a caller without an issued token holds the admin token.
    let token = input.access.token();
    Ok(Json(Caller {
        name: input.access.actor().to_owned(),
        role: token.map_or(Role::Admin, |token| token.role),
        namespaces: token.map(|token| token.namespaces.clone()).unwrap_or_default(),
        call_only: input.access.call_only().cloned(),
    }))
}
