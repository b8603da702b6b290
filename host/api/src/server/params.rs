//! Strict parsing of paths and query strings. Unknown parameters are rejected, because ignoring one
//! would silently change the meaning of the request.

use std::fmt::Display;
use std::str::FromStr;

use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use quorate_types::service::Consistency;
use quorate_types::suggest::closest_match;

use crate::server::error::ApiError;

#[derive(Debug, Default)]
pub(crate) struct Params(Vec<(String, String)>);

impl<S: Sync> FromRequestParts<S> for Params {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Self::Rejection> {
        let query = parts.uri.query().unwrap_or_default();
        Ok(Self(form_urlencoded::parse(query.as_bytes()).into_owned().collect()))
    }
}

impl Params {
    pub(crate) fn only(self, known: &[&str]) -> Result<Self, ApiError> {
        match self.0.iter().find(|(name, _)| !known.contains(&name.as_str())) {
            None => Ok(self),
            Some((name, _)) => Err(ApiError::invalid(
                format!("unknown query parameter `{name}`"),
                unknown(name, known),
            )),
        }
    }

    pub(crate) fn all(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|(n, _)| n == name).map(|(_, value)| value.clone()).collect()
    }

    /// The value of the parameter `name`. Fails if it is repeated or does not parse.
    pub(crate) fn one<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, ApiError> {
        let mut given = self.0.iter().filter(|(n, _)| n == name).map(|(_, value)| value);
        let Some(value) = given.next() else { return Ok(None) };
        if given.next().is_some() {
            let detail = format!("duplicate query parameter `{name}`");
            return Err(ApiError::invalid(detail, "pass it once"));
        }
        parsed(&format!("the query parameter `{name}`"), value).map(Some)
    }

    /// `consistency=linearizable|stale`.
    pub(crate) fn consistency(&self) -> Result<Consistency, ApiError> {
        match self.one::<String>("consistency")?.as_deref() {
            None | Some("linearizable") => Ok(Consistency::Linearizable),
            Some("stale") => Ok(Consistency::Stale),
            Some(other) => Err(ApiError::invalid(
                format!("unknown consistency `{other}`"),
                "use `linearizable` (the default) or `stale`",
            )),
        }
    }
}

/// Parses `text`. An error names `location` as the source of the value.
pub(crate) fn parsed<T: FromStr<Err: Display>>(location: &str, text: &str) -> Result<T, ApiError> {
    text.parse().map_err(|error| {
        ApiError::invalid(format!("{location} is invalid: {error}"), "correct it and retry")
    })
}

/// Suggests a replacement for the unknown `name`, and lists the `known` names.
pub fn unknown(name: &str, known: &[&str]) -> String {
    match (closest_match(name, known.iter().copied()), known) {
        (Some(near), _) => format!("did you mean `{near}`? known are: {}", known.join(", ")),
        (None, []) => "remove it".to_owned(),
        (None, _) => format!("known are: {}", known.join(", ")),
    }
}

/// The single variable segment of a path.
#[derive(Debug)]
pub(crate) struct Segment<T>(pub(crate) T);

impl<T: FromStr<Err: Display>, S: Send + Sync> FromRequestParts<S> for Segment<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let Path(text) = Path::<String>::from_request_parts(parts, state).await.map_err(|bad| {
            ApiError::invalid(format!("invalid path: {bad}"), "encode the path as UTF-8")
        })?;
        parsed("the path", &text).map(Segment)
    }
}
