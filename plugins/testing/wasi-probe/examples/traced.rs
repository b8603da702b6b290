//! A workflow that sends requests to the host in its input, inside and outside steps, through both
//! HTTP interfaces. Its first attempt fails in its last step.

use quorate_sdk::Fault;
use quorate_sdk::agent::{Agent, Payload, Work, http, load};
use quorate_sdk::workflow::journal::{self, Outcome};
use quorate_sdk::workflow::step;

const OWN_HEADER: &str = "00-11111111111111111111111111111111-2222222222222222-01";

struct Traced;

impl Agent for Traced {
    const NAME: &'static str = "traced";
    const CAPABILITIES: &'static [&'static str] = &["traced"];

    fn start() -> Self {
        Self
    }

    fn handle(&mut self, work: Work) -> Result<Payload, Fault> {
        let host = String::from_utf8_lossy(&load(work.input, 1 << 10)?).into_owned();
        let key = std::env::var("KEY").unwrap_or_default();

        step("fetch", || {
            let response = wasi_probe::http::post(&host);
            response.map(|_unread| Vec::new()).map_err(|error| Fault::Internal(error.to_string()))
        })?;

        if journal::begin_step("look-up")?.is_none() {
            get(format!("http://{host}/missing/{key}?key={key}"), Vec::new())?;
            journal::end_step("look-up", &Outcome::Failed(format!("{key} is unknown")))?;
        }

        step("flaky", || match work.attempt {
            1 => get(format!("http://{host}/cut?key={key}"), Vec::new()),
            _ => Ok(Vec::new()),
        })?;

        let headers = vec![("TraceParent".to_owned(), OWN_HEADER.to_owned())];
        get(format!("http://{host}/own"), headers).map(Payload::Inline)
    }
}

fn get(url: String, headers: Vec<(String, String)>) -> Result<Vec<u8>, Fault> {
    let method = "GET".to_owned();
    let request = http::Request { method, url, headers, body: Vec::new(), within_ms: 60_000 };

    // The host's own text has the URL.
    let response = http::send(&request).map_err(|_fault| Fault::Internal("no answer".into()))?;
    Ok(response.body)
}

quorate_sdk::export_agent!(Traced);
