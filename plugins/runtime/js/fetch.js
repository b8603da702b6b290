// `fetch` with whole bodies, on `quorate:host/http`. The host checks each hop against the allowlist.

import http from "quorate:host/http@0.1.0";

import { encode, toBytes } from "./text.js";

// The host's longest timeout, and the Fetch Standard's limit on redirects.
const TIMEOUT_MS_MAX = 60_000;
const REDIRECTS_MAX = 20;
const REDIRECTS = [301, 302, 303, 307, 308];

const BYTES = Symbol("bytes");
const DEADLINE = Symbol("deadline");
const ABORT = Symbol("abort");

class Headers {
  #values = new Map();

  constructor(init = []) {
    const pairs = init[Symbol.iterator] ? init : Object.entries(init);
    for (const [name, value] of pairs) this.append(name, value);
  }

  get(name) { return this.#values.get(name.toLowerCase()) ?? null; }
  has(name) { return this.#values.has(name.toLowerCase()); }
  set(name, value) { this.#values.set(name.toLowerCase(), String(value).trim()); }
  append(name, value) { this.set(name, this.has(name) ? `${this.get(name)}, ${value}` : value); }
  delete(name) { this.#values.delete(name.toLowerCase()); }
  forEach(visit) { this.#values.forEach((value, name) => visit(value, name, this)); }
  keys() { return this.#values.keys(); }
  values() { return this.#values.values(); }
  entries() { return this.#values.entries(); }
  [Symbol.iterator]() { return this.entries(); }
}

class Body {
  constructor(body, headers) {
    this.headers = new Headers(headers);
    body ??= new Uint8Array();
    const isBinary = ArrayBuffer.isView(body) || body instanceof ArrayBuffer;
    this[BYTES] = isBinary ? toBytes(body) : encode(body);
    if (isBinary || this.headers.has("content-type")) return;
    const type = body instanceof URLSearchParams ? "application/x-www-form-urlencoded" : "text/plain";
    this.headers.set("content-type", `${type};charset=UTF-8`);
  }

  async bytes() { return this[BYTES].slice(); }
  async arrayBuffer() { return this[BYTES].slice().buffer; }
  async text() { return new TextDecoder().decode(this[BYTES]); }
  async json() { return JSON.parse(await this.text()); }
}

class Request extends Body {
  constructor(input, init = {}) {
    const base = input instanceof Request ? input : { url: new URL(input).href };
    super(init.body ?? base[BYTES], init.headers ?? base.headers);
    this.url = base.url;
    this.method = (init.method ?? base.method ?? "GET").toUpperCase();
    this.redirect = init.redirect ?? base.redirect ?? "follow";
    this.signal = init.signal ?? base.signal ?? new AbortSignal();
  }

  clone() { return new Request(this); }
}

class Response extends Body {
  constructor(body, { status = 200, statusText = "", headers, url = "", redirected = false } = {}) {
    super(body, headers);
    Object.assign(this, { status, statusText, url, redirected, ok: status >= 200 && status < 300 });
  }

  static json(value, options) {
    const headers = new Headers(options?.headers);
    if (!headers.has("content-type")) headers.set("content-type", "application/json");
    return new Response(JSON.stringify(value), { ...options, headers });
  }

  clone() { return new Response(this[BYTES], this); }
}

const timeoutError = () => new DOMException("the operation timed out", "TimeoutError");

class AbortSignal {
  aborted = false;
  #listeners = new Set();

  // No timer runs during a request, so `fetch` passes this deadline to the host.
  static timeout(ms) {
    const signal = new AbortSignal();
    signal[DEADLINE] = performance.now() + ms;
    setTimeout(() => signal[ABORT](timeoutError()), ms);
    return signal;
  }

  addEventListener(type, listener) { if (type === "abort") this.#listeners.add(listener); }
  removeEventListener(type, listener) { if (type === "abort") this.#listeners.delete(listener); }
  throwIfAborted() { if (this.aborted) throw this.reason; }

  [ABORT](reason) {
    if (this.aborted) return;
    Object.assign(this, { aborted: true, reason });
    for (const listener of [this.onabort, ...this.#listeners]) listener?.({ type: "abort", target: this });
  }
}

class AbortController {
  signal = new AbortSignal();

  abort(reason = new DOMException("the operation was aborted", "AbortError")) {
    this.signal[ABORT](reason);
  }
}

function send({ method, url, headers, signal, [BYTES]: body }) {
  if (!http) throw new TypeError("fetch needs `import quorate:host/http@0.1.0;` in the world in wit/");
  signal.throwIfAborted();
  const leftMs = () => Math.ceil((signal[DEADLINE] ?? Infinity) - performance.now());
  const withinMs = Math.min(leftMs(), TIMEOUT_MS_MAX);
  if (withinMs <= 0) throw timeoutError();
  try {
    return http.send({ method, url, headers: [...headers], body, withinMs });
  } catch (error) {
    if (!error.payload) throw error;
    if (leftMs() <= 1) throw timeoutError();
    const { tag, val } = error.payload;
    throw new TypeError(`fetch failed: ${typeof val === "string" ? val : tag}`, { cause: error.payload });
  }
}

function redirect(request, { status, headers }) {
  const target = new URL(headers.get("location"), request.url);
  if (target.origin !== new URL(request.url).origin)
    for (const name of ["authorization", "proxy-authorization", "cookie"]) request.headers.delete(name);
  request.url = target.href;
  if (status === 303 ? request.method !== "HEAD" : status < 303 && request.method === "POST") {
    Object.assign(request, { method: "GET", [BYTES]: new Uint8Array() });
    request.headers.delete("content-type");
  }
}

async function fetch(input, init) {
  const request = new Request(input, init);
  request.headers.delete("content-length");
  for (let hops = 0; hops <= REDIRECTS_MAX; hops++) {
    const { status, headers, body } = send(request);
    const response = new Response(toBytes(body), { status, headers, url: request.url, redirected: hops > 0 });
    const isRedirect = REDIRECTS.includes(status) && response.headers.has("location");
    if (!isRedirect || request.redirect === "manual") return response;
    if (request.redirect === "error") throw new TypeError("fetch failed: unexpected redirect");
    redirect(request, response);
  }
  throw new TypeError(`fetch failed: more than ${REDIRECTS_MAX} redirects`);
}

Object.assign(globalThis, { fetch, Headers, Request, Response, AbortController, AbortSignal });
