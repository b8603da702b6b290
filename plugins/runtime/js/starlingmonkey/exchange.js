// One HTTP exchange on `wasi:http`. Unlike the engine's `fetch`, it frees its resources when it ends,
// and closing it closes the connection.

import { handle } from "wasi:http/outgoing-handler@0.2.1";
import { Fields, OutgoingBody, OutgoingRequest } from "wasi:http/types@0.2.1";

import { blockUntil, countReceived, drop, whenReady } from "./event-loop.js";

const READ_BYTES_MAX = 65_536n;
const METHODS = ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];
// About the size of a response's head.
const HEAD_BYTES = 1024;
const NOTHING = new Uint8Array();

const encoder = new TextEncoder();

/** An instance that runs many jobs makes `current` name the job and the step that are sending a request. */
export const requestOrigin = { current: () => undefined };

// A header is Latin-1.
const toText = (bytes) => String.fromCharCode.apply(null, bytes);
function toBytes(text) {
  const utf8 = encoder.encode(text);
  return utf8.length === text.length ? utf8 : Uint8Array.from(text, (character) => character.charCodeAt(0));
}

function toFields(headers) {
  const fields = new Fields();
  for (const [name, value] of headers) {
    try {
      fields.append(name, toBytes(value));
    } catch (error) {
      // The host sets headers such as `connection` itself.
      if (error.payload?.tag === "forbidden") continue;
      drop(fields);
      throw new TypeError(`fetch failed: the header ${name} is invalid`);
    }
  }

  const sender = requestOrigin.current();
  if (sender) fields.append("quorate-origin", toBytes(sender));
  return fields;
}

/** Every method throws a `TypeError` if the exchange fails. Call `close` then. */
export class Exchange {
  #host;
  #upload;
  #future;
  #download;
  // The bytes of the response's body that are still to come, if its head has said.
  #left = Infinity;
  #interrupts = new Set();
  #closed;

  /** Starts the request. `headers` yields pairs. */
  constructor(method, { protocol, host, pathname, search }, headers) {
    this.#host = host;
    const request = new OutgoingRequest(toFields(headers));
    try {
      request.setMethod(METHODS.includes(method) ? { tag: method.toLowerCase() } : { tag: "other", val: method });
      request.setScheme({ tag: protocol.slice(0, -1).toUpperCase() });
      request.setAuthority(host);
      request.setPathWithQuery(pathname + search);
    } catch {
      drop(request);
      throw new TypeError(`fetch failed: cannot send ${method} to ${protocol}//${host}${pathname}`);
    }

    this.#upload = { body: request.body() };
    try {
      this.#future = handle(request, undefined);
    } catch (error) {
      this.close();
      throw this.#failure(error);
    }
  }

  /** Sends a part of the request's body. Returns false if the host takes no more; the response says why. */
  async write(bytes) {
    for (let at = 0; at < bytes.length && this.#upload; ) {
      const stream = (this.#upload.stream ??= this.#upload.body.write());
      try {
        const part = bytes.subarray(at, at + Number(stream.checkWrite()));
        if (part.length > 0) stream.write(part);
        else await this.#ready(stream);
        at += part.length;
      } catch (error) {
        if (this.#closed) throw this.#closed.reason;
        drop(error.payload?.val);
        this.#dropUpload();
      }
    }
    return this.#upload !== undefined;
  }

  /** Ends the request's body. */
  finish() {
    if (!this.#upload) return;
    const { stream, body } = this.#upload;
    this.#upload = undefined;
    drop(stream);
    try {
      OutgoingBody.finish(body, undefined);
    } catch (error) {
      throw this.#failure(error);
    }
  }

  /** Returns the response's status, and its headers as pairs. */
  async head() {
    await this.#ready(this.#future);
    return this.#takeHead();
  }

  /** Returns the next part of the response's body, or `undefined` at its end. */
  async read() {
    while (this.#download) {
      const bytes = this.#readNow();
      if (bytes.length > 0) return bytes;
      if (this.#download) await this.#ready(this.#download.stream);
    }
    if (this.#closed) throw this.#closed.reason;
    return undefined;
  }

  /** Returns the status and the parts of the whole response. No other code runs meanwhile. */
  readBlocking() {
    blockUntil(this.#future.subscribe());
    const { status } = this.#takeHead();

    const parts = [];
    while (this.#download) {
      parts.push(this.#readNow());
      if (this.#download) blockUntil(this.#download.stream.subscribe());
    }
    return { status, parts };
  }

  /** Frees everything. Waiting and later calls throw `reason`. */
  close(reason) {
    if (this.#closed) return;
    this.#closed = { reason };

    // A pollable must be dropped before its source.
    for (const interrupt of this.#interrupts) interrupt(reason);
    drop(this.#future);
    this.#dropUpload();
    this.#dropDownload();
  }

  #takeHead() {
    const { tag, val } = this.#future.get().val;
    drop(this.#future);
    this.#future = undefined;
    if (tag === "err") throw this.#failure({ payload: val });

    const status = val.status();
    const fields = val.headers();
    const headers = fields.entries().map(([name, value]) => [name, toText(value)]);
    drop(fields);
    countReceived(HEAD_BYTES);

    const length = headers.find(([name]) => name === "content-length")?.[1];
    this.#left = status === 204 ? 0 : Number(length ?? Infinity);
    if (this.#left !== 0) this.#download = { body: val.consume() };
    drop(val);
    return { status, headers };
  }

  #readNow() {
    const stream = (this.#download.stream ??= this.#download.body.stream());
    try {
      const bytes = stream.read(READ_BYTES_MAX);
      countReceived(bytes.length);
      this.#left -= bytes.length;
      if (this.#left === 0) this.#dropDownload();
      return bytes;
    } catch (error) {
      drop(error.payload?.val);
      this.#dropDownload();
      if (error.payload?.tag === "closed") return NOTHING;
      throw new TypeError(`fetch failed: the response from ${this.#host} is incomplete`);
    }
  }

  async #ready(source) {
    if (this.#closed) throw this.#closed.reason;

    await new Promise((resolve, reject) => {
      const interrupt = (reason) => {
        stopWaiting();
        reject(reason);
      };
      const stopWaiting = whenReady(source.subscribe(), () => {
        this.#interrupts.delete(interrupt);
        resolve();
      });
      this.#interrupts.add(interrupt);
    });
    if (this.#closed) throw this.#closed.reason;
  }

  #dropUpload() {
    drop(this.#upload?.stream);
    drop(this.#upload?.body);
    this.#upload = undefined;
  }

  #dropDownload() {
    drop(this.#download?.stream);
    drop(this.#download?.body);
    this.#download = undefined;
  }

  #failure({ payload: { tag, val } }) {
    const reason = typeof val === "string" ? val : tag;
    return new TypeError(`fetch failed: no response from ${this.#host} (${reason}); the agent's log has the reason`);
  }
}
