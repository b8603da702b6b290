//! The least that a guest needs to use `wasi:http`.

use std::error::Error;

use wasip2::http::outgoing_handler;
use wasip2::http::types::{
    Fields, IncomingBody, IncomingResponse, Method, OutgoingBody, OutgoingRequest, Scheme,
};

/// Reads a whole body.
pub fn read(body: &IncomingBody) -> Result<String, Box<dyn Error>> {
    Ok(std::io::read_to_string(body.stream().map_err(|()| "no stream")?)?)
}

/// Writes a whole body.
pub fn write(body: OutgoingBody, text: &str) -> Result<(), Box<dyn Error>> {
    let stream = body.write().map_err(|()| "no stream")?;
    text.as_bytes().chunks(4096).try_for_each(|chunk| stream.blocking_write_and_flush(chunk))?;
    drop(stream);
    Ok(OutgoingBody::finish(body, None)?)
}

/// Posts `ping` to `/path` on a host.
pub fn post(host: &str) -> Result<IncomingResponse, Box<dyn Error>> {
    let headers = [("content-length", "4"), ("x-probe", "1")]
        .map(|(name, value)| (name.into(), value.into()));
    let request = OutgoingRequest::new(Fields::from_list(&headers)?);
    let body = request
        .set_method(&Method::Post)
        .and(request.set_scheme(Some(&Scheme::Http)))
        .and(request.set_authority(Some(host)))
        .and(request.set_path_with_query(Some("/path")))
        .and(request.body())
        .map_err(|()| "invalid request")?;
    let response = outgoing_handler::handle(request, None)?;
    write(body, "ping")?;
    response.subscribe().block();
    Ok(response.get().and_then(Result::ok).ok_or("no response")??)
}
