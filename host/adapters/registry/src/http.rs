//! HTTP GET with the proxy and redirect rules that keep credentials on their own origin.

use ureq::http::header::{ACCEPT, AUTHORIZATION, LOCATION, WWW_AUTHENTICATE};
use ureq::http::{Response, Uri};
use ureq::{Agent, Body, Proxy};
use url::Url;

use crate::PullError;

/// Registries redirect once or twice. A longer chain is an error.
const REDIRECTS_MAX: usize = 10;

/// Sends a request and follows redirects. Only the origin of `url` receives `authorization`, and
/// only that origin can ask for credentials: a challenge from any other is dropped.
pub(crate) fn get(
    agent: &Agent,
    url: &str,
    accept: &str,
    authorization: Option<&str>,
) -> Result<Response<Body>, PullError> {
    let invalid = |error| PullError::Response(format!("invalid URL while fetching {url}: {error}"));
    let mut next = Url::parse(url).map_err(invalid)?;
    let origin = next.origin();
    for _ in 0..=REDIRECTS_MAX {
        let is_same_origin = next.origin() == origin;
        let mut request = agent.get(next.as_str()).header(ACCEPT, accept);
        if let Some(authorization) = authorization.filter(|_| is_same_origin) {
            request = request.header(AUTHORIZATION, authorization);
        }
        let mut response = request.config().max_redirects(0).proxy(proxy(&next)).build().call()?;
        if !is_same_origin {
            response.headers_mut().remove(WWW_AUTHENTICATE);
        }
        let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
        match location.filter(|_| response.status().is_redirection()) {
            Some(location) => next = next.join(location).map_err(invalid)?,
            None => return Ok(response),
        }
    }
    Err(PullError::Response(format!("too many redirects while fetching {url}")))
}

/// Whether the host is this machine, which has no certificate and needs no proxy.
pub(crate) fn is_loopback(host: &str) -> bool {
    ["localhost", "127.0.0.1"].contains(&host)
}

/// Selects the proxy for the URL's scheme, as curl does. By itself, ureq uses one for all schemes.
fn proxy(url: &Url) -> Option<Proxy> {
    let uri: Uri = url.as_str().parse().ok()?;
    if is_loopback(url.host_str()?) || Proxy::try_from_env()?.is_no_proxy(&uri) {
        return None;
    }
    let names = [format!("{}_proxy", url.scheme()), "all_proxy".to_owned()];
    let mut names = names.into_iter().flat_map(|name| [name.to_uppercase(), name]);
    names.find_map(|name| Proxy::new(&std::env::var(name).ok()?).ok())
}
