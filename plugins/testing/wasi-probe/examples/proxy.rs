//! The probe as a `wasi:http` handler. It also knows `status CODE`, `request`, `silent` and `cut`.

use std::error::Error;

use wasi_probe::http;
use wasip2::http::types::{Fields, IncomingRequest, OutgoingResponse, ResponseOutparam};

/// The handler.
pub struct Probe;

impl wasip2::exports::http::incoming_handler::Guest for Probe {
    fn handle(request: IncomingRequest, reply: ResponseOutparam) {
        serve(&request, reply).unwrap_or_else(|error| panic!("{error:?}"));
    }
}

fn serve(request: &IncomingRequest, reply: ResponseOutparam) -> Result<(), Box<dyn Error>> {
    let input = http::read(&request.consume().map_err(|()| "no body")?)?;
    let header = |name| String::from_utf8(request.headers().get(name).concat());
    let text = match input.as_str() {
        "silent" => {
            std::mem::forget(reply);
            return Ok(());
        }
        "request" => {
            let path = request.path_with_query().unwrap_or_default();
            [path, header("content-type")?, header("quorate-work-id")?].join(" ")
        }
        other => wasi_probe::answer(other)?,
    };
    let response = OutgoingResponse::new(Fields::from_list(&[("retry-after".into(), "7".into())])?);
    let status = input.strip_prefix("status ").map_or(Ok(200), str::parse)?;
    let body = response.set_status_code(status).and(response.body()).map_err(|()| "bad status")?;
    ResponseOutparam::set(reply, Ok(response));
    if input == "cut" { Ok(()) } else { http::write(body, &text) }
}

#[cfg(target_family = "wasm")]
wasip2::http::proxy::export!(Probe);
