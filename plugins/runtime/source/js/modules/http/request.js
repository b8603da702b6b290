import { EventEmitter } from "node:events";
import { Writable } from "node:stream";

import { Exchange } from "engine";

import { abortError, refusal, refuseOptions, withCode } from "../../guest/errors.js";
import { IncomingMessage } from "./incoming.js";

const TOKEN = /^[\^_`a-zA-Z\-0-9!#$%&'*+.|~]+$/;
const NOT_IN_VALUE = /[^\t\x20-\x7e\x80-\xff]/;
const METHODS_WITHOUT_BODY = ["GET", "HEAD", "DELETE", "OPTIONS", "TRACE"];
// The node makes the connections, with its own certificates and name lookup.
const CONNECTION_OPTIONS = ["ca", "cert", "createConnection", "key", "localAddress", "lookup", "pfx", "socketPath"];
const CODES = [[/refused/i, "ECONNREFUSED"], [/dns|resolve/i, "ENOTFOUND"], [/time.?out/i, "ETIMEDOUT"], [/denied|prohibited/i, "EACCES"]];

export function validateHeaderName(name) {
  if (typeof name === "string" && TOKEN.test(name)) return;
  throw withCode("ERR_INVALID_HTTP_TOKEN", new TypeError(`Header name must be a valid HTTP token ["${name}"]`));
}

export function validateHeaderValue(name, value) {
  if (value === undefined) throw withCode("ERR_HTTP_INVALID_HEADER_VALUE", new TypeError(`Invalid value "undefined" for header "${name}"`));
  if (NOT_IN_VALUE.test(value)) throw withCode("ERR_INVALID_CHAR", new TypeError(`Invalid character in header content ["${name}"]`));
}

// Stands for the connection, which packages use for its timeout.
class Socket extends EventEmitter {
  connecting = false;
  destroyed = false;
  #request;
  #timer;

  constructor(request) {
    super();
    this.#request = request;
  }

  setTimeout(ms, callback) {
    clearTimeout(this.#timer);
    this.timeout = ms;
    if (ms > 0 && !this.destroyed) this.#timer = setTimeout(() => this.emit("timeout"), ms);
    if (callback) this.once("timeout", callback);
    return this;
  }

  onActivity() {
    this.#timer?.refresh();
  }

  release() {
    this.destroyed = true;
    clearTimeout(this.#timer);
  }

  destroy(error) {
    this.#request.destroy(error);
    return this;
  }

  // The node tunes its connections itself.
  setKeepAlive() { return this; }
  setNoDelay() { return this; }
  ref() { return this; }
  unref() { return this; }
}

function checkConnection(options) {
  for (const settings of [options, options.agent?.options]) {
    refuseOptions("node:http", settings, CONNECTION_OPTIONS);
    if (settings?.rejectUnauthorized === false) throw refusal("the option rejectUnauthorized of node:https");
  }
  if (typeof options.agent?.connect === "function") throw refusal("agents that make their own connections, such as those for a proxy");
}

/** A request, on an `Exchange` that starts with its first byte. */
export class ClientRequest extends Writable {
  aborted = false;
  reusedSocket = false;
  res = null;
  #authority;
  // By name in lower case, the name as it was given, and the value.
  #headers = new Map();
  #exchange;
  #stopListening;

  /** `options` has the URL's parts, as `request` in module.js merges them. */
  constructor(options, onResponse) {
    super({ autoDestroy: false });
    checkConnection(options);

    this.agent = options.agent;
    this.protocol = options.protocol;
    this.method = (options.method ?? "GET").toUpperCase();
    this.path = options.path || "/";
    this.host = options.hostname || options.host || "localhost";
    if (/[^\x21-\xff]/.test(this.path)) throw withCode("ERR_UNESCAPED_CHARACTERS", new TypeError("Request path contains unescaped characters"));

    const name = /^[^[].*:.*:|^::/.test(this.host) ? `[${this.host}]` : this.host;
    const isUsualPort = !options.port || Number(options.port) === (this.protocol === "https:" ? 443 : 80);
    this.#authority = isUsualPort ? name : `${name}:${options.port}`;
    this.#setFirstHeaders(options);

    this.socket = new Socket(this).on("timeout", () => [this, this.res].forEach((one) => one?.emit("timeout")));
    this.socket.setTimeout(options.timeout ?? options.agent?.options?.timeout);
    if (onResponse) this.once("response", onResponse);
    if (options.signal) this.#follow(options.signal);

    process.nextTick(() => {
      if (this.destroyed) return;
      this.emit("socket", this.socket);
      // WASI hides the server's interim response, so the body follows at once.
      if (this.hasHeader("expect")) this.emit("continue");
    });
  }

  #setFirstHeaders({ headers, auth }) {
    const flat = Array.isArray(headers) ? headers.flat() : Object.entries(headers ?? {}).flat();
    for (let at = 0; at < flat.length; at += 2) this.appendHeader(flat[at], flat[at + 1]);

    if (this.hasHeader("upgrade") || this.method === "CONNECT") throw refusal("upgraded connections, such as WebSockets");
    if (!this.hasHeader("host")) this.setHeader("Host", this.#authority);
    if (auth && !this.hasHeader("authorization")) this.setHeader("Authorization", `Basic ${Buffer.from(auth).toString("base64")}`);
  }

  #follow(signal) {
    const abort = () => this.destroy(abortError(signal));
    if (signal.aborted) return process.nextTick(abort);

    signal.addEventListener("abort", abort);
    this.#stopListening = () => signal.removeEventListener("abort", abort);
  }

  get headersSent() {
    return this.#exchange !== undefined;
  }

  get finished() {
    return this.writableEnded;
  }

  get connection() {
    return this.socket;
  }

  setHeader(name, value) {
    if (this.headersSent) throw withCode("ERR_HTTP_HEADERS_SENT", new Error("Cannot set headers after they are sent to the client"));
    validateHeaderName(name);
    validateHeaderValue(name, value);
    this.#headers.set(name.toLowerCase(), [name, value]);
    return this;
  }

  appendHeader(name, value) {
    return this.setHeader(name, this.hasHeader(name) ? [this.getHeader(name), value].flat() : value);
  }

  getHeader(name) { return this.#headers.get(name.toLowerCase())?.[1]; }
  hasHeader(name) { return this.#headers.has(name.toLowerCase()); }
  removeHeader(name) { this.#headers.delete(name.toLowerCase()); }
  getHeaderNames() { return [...this.#headers.keys()]; }
  getRawHeaderNames() { return Array.from(this.#headers.values(), ([name]) => name); }

  getHeaders() {
    return Object.assign(Object.create(null), ...Array.from(this.#headers, ([name, [, value]]) => ({ [name]: value })));
  }

  setTimeout(ms, callback) {
    if (callback) this.once("timeout", callback);
    this.socket.setTimeout(ms);
    return this;
  }

  setNoDelay() {}
  setSocketKeepAlive() {}

  flushHeaders() {
    if (this.headersSent || this.destroyed) return;

    const pairs = [...this.#headers].flatMap(([name, [, value]]) => {
      const values = name === "cookie" ? [[value].flat().join("; ")] : [value].flat();
      return name === "expect" ? [] : values.map((one) => [name, String(one)]);
    });

    try {
      this.#exchange = new Exchange(this.method, { protocol: this.protocol, host: this.#authority, pathname: this.path, search: "" }, pairs);
    } catch (error) {
      return this.#fail(error);
    }
    this.#exchange.head().then((head) => this.#onHead(head), (error) => this.#fail(error));
  }

  end(data, encoding, callback) {
    const hasData = typeof data === "string" || data instanceof Uint8Array;
    const isFramed = this.hasHeader("content-length") || this.hasHeader("transfer-encoding");
    const isWhole = !this.headersSent && !this.writableEnded && this.writableLength === 0;
    if (isWhole && !isFramed && (hasData || !METHODS_WITHOUT_BODY.includes(this.method))) {
      this.setHeader("Content-Length", hasData ? Buffer.byteLength(data, typeof encoding === "string" ? encoding : "utf8") : 0);
    }
    return super.end(data, encoding, callback);
  }

  abort() {
    if (!this.aborted) process.nextTick(() => this.emit("abort"));
    this.aborted = true;
    this.destroy();
  }

  _write(chunk, encoding, done) {
    this.flushHeaders();
    if (this.destroyed) return;

    this.socket.onActivity();
    this.#exchange.write(chunk).then(() => done(), (error) => this.#fail(error));
  }

  _final(done) {
    this.flushHeaders();
    if (this.destroyed) return;

    try {
      this.#exchange.finish();
      done();
    } catch (error) {
      this.#fail(error);
    }
  }

  _destroy(error, done) {
    const hangUp = withCode("ECONNRESET", new Error(this.res ? "aborted" : "socket hang up"));
    this.#stopListening?.();
    this.socket.release();
    this.#exchange?.close(hangUp);

    if (this.res && !this.res.complete) this.res.destroy(hangUp);
    done(error ?? (this.res ? null : hangUp));
  }

  #onHead(head) {
    if (this.destroyed) return;

    this.socket.onActivity();
    this.res = new IncomingMessage(this, this.#exchange, head);
    // In a tick, a listener's exception is an uncaught one, as in Node.js.
    process.nextTick(() => {
      if (!this.emit("response", this.res)) this.res.resume();
      // A short body is then freed even if nothing reads it.
      else if (!this.res.readableFlowing) process.nextTick(() => this.res.read(0));
    });
  }

  #fail({ message }) {
    const code = CODES.find(([words]) => words.test(message))?.[1] ?? "ECONNRESET";
    this.destroy(withCode(code, new Error(message.replace("fetch failed: ", ""))));
  }
}
