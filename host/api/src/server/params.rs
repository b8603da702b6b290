//! Strict parsing of query strings. Unknown parameters are rejected, because ignoring one would
//! silently change the meaning of the request.

use std::any::Any;
use std::fmt::Display;
use std::num::{IntErrorKind, ParseIntError};
use std::str::FromStr;

use quorate_types::ErrorCode;
use quorate_types::service::Consistency;
use quorate_types::suggest::closest_match;

use crate::server::error::ApiError;
use crate::server::route::{Route, Scope};

const LIMIT_DEFAULT: u32 = 100;
pub(crate) const LIMIT_MAX: u32 = 1000;

/// A type that a parameter, header or path segment can have.
pub(crate) trait Parse: FromStr<Err: Display + 'static> {}

impl<T: FromStr<Err: Display + 'static>> Parse for T {}

#[derive(Debug, Default)]
pub(crate) struct Params(Vec<(String, String)>);

impl Params {
    /// Parses a query. Fails for a parameter that the route does not declare, or a repeated one.
    pub(crate) fn of(route: &Route, query: &str) -> Result<Self, ApiError> {
        if route.lenient || query.is_empty() {
            return Ok(Self(form_urlencoded::parse(query.as_bytes()).into_owned().collect()));
        }
        let mut known: Vec<&str> = route.params.iter().map(|param| param.name).collect();
        known.extend((route.scope != Scope::Cluster).then_some("namespace"));
        let mut params = Self(Vec::new());
        for (name, value) in form_urlencoded::parse(query.as_bytes()).into_owned() {
            if !known.contains(&name.as_str()) {
                let next = match name.as_str() {
                    "namespace" => "remove it; this route belongs to no namespace".to_owned(),
                    _other => unknown(&name, &known),
                };
                let error = ApiError::invalid(format!("unknown query parameter `{name}`"), next);
                return Err(error.with_code(ErrorCode::UnknownName));
            }
            // The decoder replaces what is not UTF-8, which would address another key.
            if value.contains('\u{fffd}') && !query.to_ascii_uppercase().contains("%EF%BF%BD") {
                let detail = format!("the query parameter `{name}` is not UTF-8");
                return Err(ApiError::invalid(detail, "percent-encode UTF-8 text"));
            }
            if !route.repeatable.contains(&name.as_str()) && params.text(&name).is_some() {
                let detail = format!("duplicate query parameter `{name}`");
                return Err(ApiError::invalid(detail, "pass it once"));
            }
            params.0.push((name, value));
        }
        Ok(params)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _value)| name.as_str())
    }

    pub(crate) fn all(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|(n, _)| n == name).map(|(_, value)| value.clone()).collect()
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn one<T: Parse>(&self, name: &str) -> Result<Option<T>, ApiError> {
        self.text(name)
            .map(|text| parsed(&format!("the query parameter `{name}`"), text))
            .transpose()
    }

    /// Like [`Self::one`], but fails with the advice `next` if the parameter is absent.
    pub(crate) fn required<T: Parse>(&self, name: &str, next: &str) -> Result<T, ApiError> {
        self.one(name)?
            .ok_or_else(|| ApiError::invalid(format!("missing query parameter `{name}`"), next))
    }

    /// A boolean, spelled as query builders in any language spell it.
    pub(crate) fn flag(&self, name: &str) -> Result<Option<bool>, ApiError> {
        let parse = |text: &str| match text.to_ascii_lowercase().as_str() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _other => Err(ApiError::invalid(
                format!("the query parameter `{name}` is invalid: `{text}` is not a boolean"),
                format!("pass {name}=true or {name}=false"),
            )),
        };
        self.text(name).map(parse).transpose()
    }

    /// `consistency=linearizable|stale`.
    pub(crate) fn consistency(&self) -> Result<Consistency, ApiError> {
        match self.text("consistency").map(str::to_ascii_lowercase).as_deref() {
            None | Some("linearizable") => Ok(Consistency::Linearizable),
            Some("stale") => Ok(Consistency::Stale),
            Some(other) => Err(ApiError::invalid(
                format!("unknown consistency `{other}`"),
                "use `linearizable` (the default) or `stale`",
            )),
        }
    }

    /// The `limit` of a paginated listing.
    pub(crate) fn page_size(&self) -> Result<u32, ApiError> {
        let limit = self.one("limit")?.unwrap_or(LIMIT_DEFAULT);
        if (1..=LIMIT_MAX).contains(&limit) {
            return Ok(limit);
        }
        Err(ApiError::invalid(
            format!("invalid page size {limit}"),
            format!("set limit to 1 to {LIMIT_MAX} and use the cursor for more"),
        ))
    }
}

/// Parses `text`. An error names `location` as the source of the value.
pub(crate) fn parsed<T: Parse>(location: &str, text: &str) -> Result<T, ApiError> {
    text.parse().map_err(|error: T::Err| {
        let cause = match (&error as &dyn Any).downcast_ref().map(ParseIntError::kind) {
            Some(IntErrorKind::PosOverflow) => format!("{text} is too large"),
            Some(_other) => format!("`{text}` is not a whole number of 0 or more"),
            None => error.to_string(),
        };
        ApiError::invalid(format!("{location} is invalid: {cause}"), "correct it and retry")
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
