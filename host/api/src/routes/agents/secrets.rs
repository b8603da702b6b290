//! `/v1/secrets`: values that only deployed agents can read. No route returns one.
//!
//! A value is the whole request body, so no parser's error can quote it.

use quorate_types::Request;
use quorate_types::queue::ScopedName;
use quorate_types::secret::{
    SECRET_BYTES_MAX, SecretRequest, SecretValue, Secrets, check_variable_name,
};
use quorate_types::service::op;

use crate::server::answer::{Json, NoContent};
use crate::server::{ApiResult, Input};

fn name_of(input: &Input) -> ApiResult<ScopedName> {
    check_variable_name(&input.segment)?;
    Ok(ScopedName::new(input.namespace(), &input.segment))
}

pub(crate) async fn set(input: &Input) -> ApiResult<NoContent> {
    let id = name_of(input)?;
    let body = input.bytes("the secret's value", SECRET_BYTES_MAX as u64).await?;
    let value = input.request(op::encrypt_secret(id.clone(), SecretValue::new(&body)?)).await?;
    input.commit(Request::Secret(SecretRequest::Set(id, value))).await
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<Secrets>> {
    Ok(Json(input.request(op::secrets(input.namespace(), input.params.consistency()?)).await?))
}

pub(crate) async fn remove(input: &Input) -> ApiResult<NoContent> {
    input.commit(Request::Secret(SecretRequest::Remove(name_of(input)?))).await
}
