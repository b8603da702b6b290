//! A `wasi:http` handler that answers with the request's path and body.

use std::io::{Read as _, Write as _};

use wasip2::exports::http::incoming_handler::Guest;
use wasip2::http::types::{
    Fields, IncomingRequest, OutgoingBody, OutgoingResponse, ResponseOutparam,
};

struct Echo;
wasip2::http::proxy::export!(Echo);

impl Guest for Echo {
    fn handle(request: IncomingRequest, reply: ResponseOutparam) {
        let mut text = request.path_with_query().expect("a path") + " ";
        let input = request.consume().expect("a body");
        input.stream().expect("a stream").read_to_string(&mut text).expect("text");

        let response = OutgoingResponse::new(Fields::new());
        let body = response.body().expect("a body");
        ResponseOutparam::set(reply, Ok(response));
        let mut output = body.write().expect("a stream");
        output.write_all(text.as_bytes()).expect("written");
        output.blocking_flush().expect("flushed");
        drop(output);
        OutgoingBody::finish(body, None).expect("finished");
    }
}
