//! Conditional requests, as in RFC 9110, section 13.

use axum::http::HeaderMap;
use quorate_types::ErrorCode;
use quorate_types::problem::{Problem, ProblemKind};

use crate::server::answer::{Either, NotModified, Tagged};
use crate::server::route::{Method, Route};
use crate::server::{ApiError, ApiResult, headers};

/// The value of `If-Match` or `If-None-Match`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Tags {
    Any,
    /// The tags that can match, without their quotes.
    List(Vec<String>),
}

impl Tags {
    fn matches(&self, current: Option<&str>) -> bool {
        current.is_some_and(|current| match self {
            Self::Any => true,
            Self::List(tags) => tags.iter().any(|tag| tag == current),
        })
    }

    /// Parses a header. With `weak`, the comparison is weak; otherwise weak tags never match.
    fn parse(text: &str, weak: bool) -> Option<Self> {
        const SEPARATORS: [char; 3] = [',', ' ', '\t'];
        if text.split(',').all(|item| item.trim() == "*") {
            return Some(Self::Any);
        }
        let mut tags = Vec::new();
        let mut rest = Some(text.trim_start_matches(SEPARATORS)).filter(|rest| !rest.is_empty())?;
        while !rest.is_empty() {
            let quoted = rest.strip_prefix("W/").unwrap_or(rest);
            let is_strong = quoted.len() == rest.len();
            let (tag, after) = match quoted.strip_prefix('"') {
                Some(quoted) => quoted.split_once('"')?,
                // A shell strips the quotes. The server's tags are hexadecimal, so they stay clear.
                None => Some(quoted.split_at(quoted.find(SEPARATORS).unwrap_or(quoted.len())))
                    .filter(|(tag, _)| is_revision_or_digest(tag))?,
            };
            if !after.trim_start().is_empty() && !after.trim_start().starts_with(',') {
                return None;
            }
            tags.extend((is_strong || weak).then(|| tag.to_owned()));
            rest = after.trim_start_matches(SEPARATORS);
        }
        Some(Self::List(tags))
    }
}

fn is_revision_or_digest(tag: &str) -> bool {
    matches!(tag.len(), 24 | 64) && tag.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Preconditions {
    pub(crate) if_match: Option<Tags>,
    pub(crate) if_none_match: Option<Tags>,
}

impl Preconditions {
    /// Parses the conditional headers, and rejects those that the route cannot honour.
    pub(crate) fn of(route: &Route, headers: &HeaderMap) -> Result<Self, ApiError> {
        if !headers.keys().any(|name| name.as_str().starts_with("if-") || name == "range") {
            return Ok(Self::default());
        }
        let tags = |name: &str, weak: bool| {
            let lines = headers::all(headers, name)?;
            if lines.is_empty() {
                return Ok(None);
            }
            // A response without an ETag matches no tag, so a full response honours the header.
            let is_true = weak && route.method == Method::Get && !lines.contains(&"*");
            if !route.preconditions && is_true {
                return Ok(None);
            }
            if !route.preconditions {
                let detail = format!("this route does not support the precondition {name}");
                return Err(ApiError::invalid(detail, "remove it; only keys and blobs have ETags"));
            }
            let text = lines.join(",");
            Tags::parse(&text, weak).map(Some).ok_or_else(|| {
                let next = "send `*`, or ETags in double quotes, separated by commas";
                ApiError::invalid(format!("invalid {name} header `{text}`"), next)
            })
        };
        let (if_match, if_none_match) = (tags("If-Match", false)?, tags("If-None-Match", true)?);
        // A read may answer these in full, and `If-Match` supersedes the date.
        let is_write = route.method != Method::Get;
        for (name, matters) in [
            ("If-Unmodified-Since", if_match.is_none()),
            ("If-Modified-Since", is_write && if_none_match.is_none()),
            ("If-Range", is_write),
            ("Range", is_write),
        ] {
            if matters && headers.contains_key(name) {
                let next = "remove it; keys and blobs support If-Match and If-None-Match";
                return Err(ApiError::invalid(format!("this route does not support {name}"), next));
            }
        }
        Ok(Self { if_match, if_none_match })
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// Evaluates a read of a resource with this tag. `whole` is sent unless 304 applies.
    pub(crate) fn read<A>(&self, what: &str, tag: String, whole: A) -> ApiResult<Conditional<A>> {
        let current = Some(tag.as_str());
        if self.if_match.as_ref().is_some_and(|tags| !tags.matches(current)) {
            return Err(failed(what));
        }
        let is_current = self.if_none_match.as_ref().is_some_and(|tags| tags.matches(current));
        let answer = if is_current { Either::Right(NotModified) } else { Either::Left(whole) };
        Ok(Tagged { tag: Some(tag), answer })
    }

    /// Whether a write may replace a resource with this tag, or create an absent one.
    pub(crate) fn allow_write(&self, current: Option<&str>) -> bool {
        self.if_match.as_ref().is_none_or(|tags| tags.matches(current))
            && !self.if_none_match.as_ref().is_some_and(|tags| tags.matches(current))
    }
}

/// The answer to a read that honours preconditions.
pub(crate) type Conditional<A> = Tagged<Either<A, NotModified>>;

/// The 412 problem for the resource `what`.
pub(crate) fn failed(what: &str) -> ApiError {
    let detail = format!("precondition failed: If-Match or If-None-Match is false for {what}");
    let problem = Problem::new(ProblemKind::Conflict, detail, "read the current ETag, then retry");
    ApiError::from(problem).with_code_and_status(ErrorCode::PreconditionFailed, 412)
}

#[cfg(test)]
mod tests {
    use quorate_types::rng::Rng;

    use super::*;

    #[test]
    fn malformed_tags_are_rejected() {
        for text in ["", ",", "a", "\"a", "\"a\" \"b\"", "\"a\"b", "*, \"a\"", "w/\"a\"", "W/*"] {
            assert_eq!(Tags::parse(text, true), None, "{text}");
        }
    }

    #[test]
    fn random_lists_parse_to_their_tags() {
        let mut rng = Rng::new(33);
        let mut pick = |from: &[&'static str]| {
            from[usize::try_from(rng.below(from.len() as u64)).expect("small")]
        };
        for count in (1..5).cycle().take(500) {
            let (mut text, mut all, mut strong) = (String::new(), Vec::new(), Vec::new());
            for _ in 0..count {
                let (prefix, tag) = (pick(&["", "W/"]), pick(&["", "a", "a,b", "*", "W/", "é"]));
                text += &format!("{prefix}\"{tag}\"{}", pick(&[",", ", ", " ,\t", ",,"]));
                all.push(tag.to_owned());
                strong.extend(prefix.is_empty().then(|| tag.to_owned()));
            }
            assert_eq!(Tags::parse(&text, true), Some(Tags::List(all)), "{text}");
            assert_eq!(Tags::parse(&text, false), Some(Tags::List(strong)), "{text}");
        }
    }
}
