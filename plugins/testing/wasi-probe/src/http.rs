//! The least that a guest needs to use `wasi:http`.

use std::error::Error;

use wasip2::clocks::monotonic_clock::subscribe_duration;
use wasip2::http::outgoing_handler;
use wasip2::http::types::{
    Fields, FutureIncomingResponse, IncomingBody, IncomingResponse, Method, OutgoingBody,
    OutgoingRequest, Scheme,
};
use wasip2::io::poll::poll;
use wasip2::io::streams::{OutputStream, StreamError};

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
    let (body, response) = start(host, &[("content-length", "4"), ("x-probe", "1")])?;
    write(body, "ping")?;
    wait(&response)
}

/// Posts as [`post`] does, and copies the response's body to `output` as it arrives.
pub fn relay(host: &str, output: &OutputStream) -> Result<(), Box<dyn Error>> {
    let body = post(host)?.consume().map_err(|()| "no body")?;
    let input = body.stream().map_err(|()| "no stream")?;
    loop {
        match output.blocking_splice(&input, 64 << 10) {
            Ok(_length) => {}
            Err(StreamError::Closed) => return Ok(()),
            Err(StreamError::LastOperationFailed(_)) => return Err("the stream was cut".into()),
        }
    }
}

/// Writes `first`, waits for the response's head, and traps with the request unfinished.
pub fn upload_and_trap(host: &str) -> Result<String, Box<dyn Error>> {
    let (body, response) = start(host, &[])?;
    body.write().map_err(|()| "no stream")?.blocking_write_and_flush(b"first")?;
    panic!("got {}", wait(&response)?.status());
}

/// Writes `first`, pauses, writes the body of a second request's response, and returns the status.
/// Like an async runtime, it also waits for the upload's response meanwhile. The input is a host
/// and any headers, as `name=value`.
pub fn upload_slowly(input: &str) -> Result<String, Box<dyn Error>> {
    let mut words = input.split(' ');
    let host = words.next().ok_or("no host")?;
    let headers: Vec<_> = words.filter_map(|word| word.split_once('=')).collect();

    let (body, response) = start(host, &headers)?;
    let stream = body.write().map_err(|()| "no stream")?;
    stream.blocking_write_and_flush(b"first")?;
    poll(&[&response.subscribe(), &subscribe_duration(400_000_000)]);

    let (question, answer) = start(host, &[])?;
    write(question, "ping")?;
    poll(&[&response.subscribe(), &answer.subscribe()]);

    let rest = read(&wait(&answer)?.consume().map_err(|()| "no body")?)?;
    rest.as_bytes().chunks(4096).try_for_each(|chunk| stream.blocking_write_and_flush(chunk))?;
    drop(stream);
    OutgoingBody::finish(body, None)?;

    Ok(wait(&response)?.status().to_string())
}

/// Leaves two uploads unfinished until one has a response.
pub fn upload_twice(host: &str) -> Result<String, Box<dyn Error>> {
    let (_first_body, first) = start(host, &[])?;
    let (_second_body, second) = start(host, &[])?;
    poll(&[&first.subscribe(), &second.subscribe(), &first.subscribe()]);
    Ok("answered".to_owned())
}

fn start(
    host: &str,
    headers: &[(&str, &str)],
) -> Result<(OutgoingBody, FutureIncomingResponse), Box<dyn Error>> {
    let headers: Vec<_> = headers.iter().map(|&(name, it)| (name.into(), it.into())).collect();
    let request = OutgoingRequest::new(Fields::from_list(&headers)?);
    let body = request
        .set_method(&Method::Post)
        .and(request.set_scheme(Some(&Scheme::Http)))
        .and(request.set_authority(Some(host)))
        .and(request.set_path_with_query(Some("/path")))
        .and(request.body())
        .map_err(|()| "invalid request")?;
    Ok((body, outgoing_handler::handle(request, None)?))
}

fn wait(response: &FutureIncomingResponse) -> Result<IncomingResponse, Box<dyn Error>> {
    response.subscribe().block();
    Ok(response.get().and_then(Result::ok).ok_or("no response")??)
}
