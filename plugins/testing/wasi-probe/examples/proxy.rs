//! The probe as a `wasi:http` handler. It also knows `status CODE`, `stream MIB`, `request`,
//! `silent`, and `cut`, `leak body` and `trap in body`, which do not finish the response.
//! `retry DELAY` answers 429, and `then INPUT` carries out the input after its response.
//! Under `/echo`, it answers with the request's method, path and headers, and its body's length.

use std::error::Error;

use wasi_probe::http;
use wasip2::http::types::{
    Fields, IncomingRequest, Method, OutgoingBody, OutgoingResponse, ResponseOutparam,
};

/// The handler.
pub struct Probe;

impl wasip2::exports::http::incoming_handler::Guest for Probe {
    fn handle(request: IncomingRequest, reply: ResponseOutparam) {
        serve(&request, reply).unwrap_or_else(|error| panic!("{error:?}"));
    }
}

fn serve(request: &IncomingRequest, reply: ResponseOutparam) -> Result<(), Box<dyn Error>> {
    let input = http::read(&request.consume().map_err(|()| "no body")?)?;
    if request.path_with_query().is_some_and(|path| path.starts_with("/echo")) {
        return echo(request, &input, reply);
    }

    let header = |name| String::from_utf8(request.headers().get(name).concat());
    let (verb, rest) = input.split_once(' ').unwrap_or_default();
    let text = match input.as_str() {
        "silent" => {
            std::mem::forget(reply);
            return Ok(());
        }
        "request" => {
            let path = request.path_with_query().unwrap_or_default();
            [path, header("content-type")?, header("quorate-work-id")?].join(" ")
        }
        "leak body" => String::new(),
        _ if verb == "relay" => String::new(),
        other => wasi_probe::answer(other)?,
    };

    let (status, delay) = match verb {
        "status" => (rest.parse()?, "7"),
        "retry" => (429, rest),
        _ => (200, "7"),
    };
    let response =
        OutgoingResponse::new(Fields::from_list(&[("retry-after".into(), delay.into())])?);
    let body = response.set_status_code(status).and(response.body()).map_err(|()| "bad status")?;
    ResponseOutparam::set(reply, Ok(response));
    match input.as_str() {
        "cut" => Ok(()),
        "leak body" | "trap in body" => {
            body.write().map_err(|()| "no stream")?.blocking_write_and_flush(b"half")?;
            std::mem::forget(body);
            if input == "leak body" { Ok(()) } else { Err("trapped after half".into()) }
        }
        _ => match verb {
            "stream" => stream(body, rest.parse()?),
            "relay" => {
                http::relay(rest, &body.write().map_err(|()| "no stream")?)?;
                Ok(OutgoingBody::finish(body, None)?)
            }
            "then" => http::write(body, "early").and_then(|()| wasi_probe::answer(rest).map(drop)),
            _ => http::write(body, &text),
        },
    }
}

/// Writes a body that may exceed the instance's memory.
fn stream(body: OutgoingBody, mib: usize) -> Result<(), Box<dyn Error>> {
    let stream = body.write().map_err(|()| "no stream")?;
    let mut left = u64::try_from(mib << 20)?;
    while left > 0 {
        stream.subscribe().block();
        let length = stream.check_write()?.min(left);
        stream.write_zeroes(length)?;
        left -= length;
    }

    drop(stream);
    Ok(OutgoingBody::finish(body, None)?)
}

fn echo(
    request: &IncomingRequest,
    input: &str,
    reply: ResponseOutparam,
) -> Result<(), Box<dyn Error>> {
    let path = request.path_with_query().unwrap_or_default();
    let text = format!("{:?} {path} {}", request.method(), input.len());

    let headers = Fields::from_list(&[("content-length".into(), text.len().to_string().into())])?;
    for (name, value) in request.headers().entries() {
        headers.append(&format!("echo-{name}"), &value)?;
    }

    let response = OutgoingResponse::new(headers);
    let body = response.body().map_err(|()| "no body")?;
    ResponseOutparam::set(reply, Ok(response));
    if matches!(request.method(), Method::Head) { Ok(()) } else { http::write(body, &text) }
}

#[cfg(target_family = "wasm")]
wasip2::http::proxy::export!(Probe);
