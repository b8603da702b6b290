//! `/v1/namespaces`: the namespaces that are in use.

use quorate_types::namespace::{NamespacePage, NamespaceQuery};
use quorate_types::service::op;

use crate::server::answer::Json;
use crate::server::{ApiResult, Input};

pub(crate) async fn list(input: &Input) -> ApiResult<Json<NamespacePage>> {
    let mut query = NamespaceQuery::default();
    // The page is not filtered afterwards, because its cursor would name a foreign namespace.
    query.only = input.access.token().map(|token| token.namespaces.clone()).unwrap_or_default();
    query.cursor = input.params.one("cursor")?;
    query.limit = input.params.page_size()?;

    Ok(Json(input.request(op::namespaces(query, input.params.consistency()?)).await?))
}
