//! Strict reading of request headers.

use axum::http::HeaderMap;
use axum::http::header::{CONTENT_ENCODING, CONTENT_RANGE, TRANSFER_ENCODING};
use quorate_types::ErrorCode;

use crate::server::ApiError;

/// The text of each header with this name.
pub(crate) fn all<'a>(headers: &'a HeaderMap, name: &str) -> Result<Vec<&'a str>, ApiError> {
    let values = headers.get_all(name).iter().map(|value| str::from_utf8(value.as_bytes()));
    values.collect::<Result<_, _>>().map_err(|_binary| {
        ApiError::invalid(format!("the {name} header is not UTF-8"), "send it as plain text")
    })
}

/// The parsed value of a header. Fails if the header is repeated with another value.
pub(crate) fn one<T: PartialEq>(
    headers: &HeaderMap,
    name: &str,
    parse: impl Fn(&str) -> Result<T, ApiError>,
) -> Result<Option<T>, ApiError> {
    let mut first = None;
    for text in all(headers, name)? {
        let value = parse(text)?;
        if first.as_ref().is_some_and(|first| *first != value) {
            let detail = format!("the {name} header is repeated with different values");
            return Err(ApiError::invalid(detail, "send it once"));
        }
        first = Some(value);
    }
    Ok(first)
}

/// Rejects a body that is compressed or partial, which would be taken for the content itself.
pub(crate) fn check_plain_body(headers: &HeaderMap) -> Result<(), ApiError> {
    for (name, label) in
        [(CONTENT_ENCODING, "Content-Encoding"), (TRANSFER_ENCODING, "Transfer-Encoding")]
    {
        let is_plain = |coding: &str| {
            coding.is_empty()
                || coding.eq_ignore_ascii_case("identity")
                || (name == TRANSFER_ENCODING && coding.eq_ignore_ascii_case("chunked"))
        };
        let lists = all(headers, name.as_str())?;
        let mut codings = lists.iter().flat_map(|list| list.split(',')).map(str::trim);
        if let Some(coding) = codings.find(|coding| !is_plain(coding)) {
            let detail = format!("unsupported {label} `{coding}`");
            let next = "send the body uncompressed, or omit the header to store it as it is";
            let error = ApiError::invalid(detail, next);
            return Err(error.with_code_and_status(ErrorCode::UnsupportedEncoding, 415));
        }
    }
    if headers.contains_key(CONTENT_RANGE) {
        let detail = "Content-Range is not supported, because no route takes a partial body";
        return Err(ApiError::invalid(detail, "send the whole body in one request"));
    }
    Ok(())
}
