import { Readable } from "node:stream";

import sandbox from "sandbox";

import { withCode } from "../../guest/errors.js";

// Node.js keeps only the first of these.
const SINGLE = /^(age|authorization|content-(length|type)|etag|expires|host|last-modified|location|retry-after|server|user-agent)$/;

/** A response, which reads its body from an `Exchange`. */
export class IncomingMessage extends Readable {
  httpVersion = "1.1";
  httpVersionMajor = 1;
  httpVersionMinor = 1;
  complete = false;
  aborted = false;
  headers = {};
  headersDistinct = {};
  trailers = {};
  rawTrailers = [];
  url = "";
  method = null;
  #exchange;

  constructor(request, exchange, { status, headers }) {
    super();
    this.#exchange = exchange;
    this.req = request;
    this.socket = request.socket;
    this.connection = request.socket;
    this.statusCode = status;
    // WASI does not pass on the server's own text.
    this.statusMessage = sandbox.shapes.http.constants.STATUS_CODES[status] ?? "";
    this.rawHeaders = headers.flat();

    for (const [name, value] of headers) (this.headersDistinct[name] ??= []).push(value);
    for (const [name, values] of Object.entries(this.headersDistinct)) {
      if (name === "set-cookie") this.headers[name] = values;
      else this.headers[name] = SINGLE.test(name) ? values[0] : values.join(", ");
    }
  }

  setTimeout(ms, callback) {
    if (callback) this.on("timeout", callback);
    this.socket.setTimeout(ms);
    return this;
  }

  _read() {
    const onBytes = (bytes) => {
      this.socket.onActivity();
      this.complete = bytes === undefined;
      if (this.complete) this.socket.release();
      this.push(bytes ? Buffer.from(bytes) : null);
    };
    const onError = () => this.destroy(withCode("ECONNRESET", new Error("aborted")));

    if (this.req.method === "HEAD" || this.statusCode === 304) onBytes(undefined);
    else this.#exchange.read().then(onBytes, onError);
  }

  _destroy(error, done) {
    this.aborted = !this.complete;
    if (this.aborted) this.emit("aborted");
    this.req.destroy();

    // As in Node.js, a broken response is no uncaught error.
    done(this.listenerCount("error") > 0 ? error : null);
  }
}
