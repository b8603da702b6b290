// `fetch`, with redirects, gzip and abort signals. The host checks each hop against the allowlist.

import { readAll, REDIRECTS, Request, responseOf, STATUSES_WITHOUT_BODY, takeContent } from "./bodies.js";
import { Exchange } from "./exchange.js";

// The Fetch Standard's limit.
const REDIRECTS_MAX = 20;
// A body is read this far ahead, so that a short one is freed even if nobody reads it.
const READ_AHEAD = { highWaterMark: 65_536, size: (chunk) => chunk.length };
const SWEEP_SIZE_MIN = 16;

/** The headers that a request gets unless it has them, and the text of each status, which WASI drops. */
export const defaults = { headers: {}, statusTexts: {} };

// For each exchange whose response is still open, a weak reference to its body.
const downloads = new Map();
let sweepSize = SWEEP_SIZE_MIN;

// Closes the exchanges whose bodies nothing can read any more. The engine runs no finalizers.
function sweep() {
  if (downloads.size < sweepSize) return;

  for (const [exchange, body] of downloads) {
    if (body.deref()) continue;
    exchange.close();
    downloads.delete(exchange);
  }
  sweepSize = Math.max(SWEEP_SIZE_MIN, downloads.size * 1.25);
}

// Copies a stream, with `guard` around each read.
function relay(source, guard) {
  const reader = source.getReader();
  async function pull(controller) {
    const { done, value } = await guard(reader.read());
    if (done) controller.close();
    else controller.enqueue(value);
  }
  return new ReadableStream({ pull, cancel: (reason) => reader.cancel(reason) }, { highWaterMark: 0 });
}

// The engine's decompressor accepts truncated input, so this checks the length in gzip's trailer.
function gunzip(body) {
  let trailer = [];
  const compressed = relay(body, async (read) => {
    const chunk = await read;
    if (!chunk.done) trailer = [...trailer, ...chunk.value.subarray(-4)].slice(-4);
    return chunk;
  });

  let length = 0;
  return relay(compressed.pipeThrough(new DecompressionStream("gzip")), async (read) => {
    const chunk = await read;
    length += chunk.value?.length ?? 0;
    if (chunk.done && length % 2 ** 32 !== trailer.reduceRight((sum, byte) => sum * 256 + byte, 0))
      throw new TypeError("fetch failed: the gzip body is incomplete");
    return chunk;
  });
}

async function upload(exchange, content) {
  if (content instanceof ReadableStream) {
    for await (const chunk of content) if (!(await exchange.write(chunk))) break;
  } else if (content) {
    await exchange.write(content);
  }
  exchange.finish();
}

function download(exchange, signal, close) {
  let stream;
  // An abort also discards what was read ahead.
  const abort = () => {
    stream.error(signal.reason);
    end(signal.reason);
  };
  const end = (reason) => {
    downloads.delete(exchange);
    signal.removeEventListener("abort", abort);
    close(reason);
  };

  async function pull() {
    try {
      const bytes = await exchange.read();
      if (bytes) return stream.enqueue(bytes);
      stream.close();
    } catch (error) {
      stream.error(error);
    }
    end();
  }

  signal.addEventListener("abort", abort);
  const body = new ReadableStream({ start: (controller) => void (stream = controller), pull, cancel: end }, READ_AHEAD);
  sweep();
  downloads.set(exchange, new WeakRef(body));
  return body;
}

// Makes one exchange. Returns the response's head and body.
async function send({ url, method, headers, content }, signal) {
  signal.throwIfAborted();
  const pairs = [...headers];
  if (content instanceof Uint8Array) pairs.push(["content-length", String(content.length)]);

  const exchange = new Exchange(method, url, pairs);
  const abort = () => close(signal.reason);
  const close = (reason) => {
    signal.removeEventListener("abort", abort);
    exchange.close(reason);
  };
  signal.addEventListener("abort", abort);
  // The response may begin before the upload has ended.
  upload(exchange, content).catch(close);

  try {
    const head = await exchange.head();
    const hasBody = method !== "HEAD" && !STATUSES_WITHOUT_BODY.includes(head.status);
    const response = { status: head.status, headers: new Headers(head.headers), url: url.href.split("#")[0] };
    if (!hasBody) close();
    return { ...response, body: hasBody ? download(exchange, signal, close) : null };
  } catch (error) {
    close(error);
    throw error;
  }
}

function redirect(request, { status, headers }) {
  const target = new URL(headers.get("location"), request.url);
  if (target.origin !== request.url.origin)
    for (const name of ["authorization", "proxy-authorization", "cookie"]) request.headers.delete(name);
  request.url = target;

  if (status === 303 ? request.method !== "HEAD" : status < 303 && request.method === "POST") {
    Object.assign(request, { method: "GET", content: undefined });
    for (const name of ["content-type", "content-length"]) request.headers.delete(name);
  }
  if (request.content instanceof ReadableStream) throw new TypeError("fetch failed: cannot redirect a streamed body");
}

function decode(body, headers) {
  const encoding = body && headers.get("content-encoding")?.toLowerCase();
  if (encoding === "gzip" || encoding === "x-gzip") return gunzip(body);
  if (encoding === "deflate") return body.pipeThrough(new DecompressionStream("deflate"));
  if (encoding !== "br") return body;

  body.cancel();
  throw new TypeError("fetch failed: the sandbox cannot decode Brotli; remove `br` from the header Accept-Encoding");
}

function fetchData(url) {
  const [, type, base64, data] = /^data:([^,]*?)(;base64)?,([^#]*)/i.exec(url) ?? [];
  if (data === undefined) throw new TypeError("fetch failed: invalid data URL");

  const binary = base64 ? atob(unescape(data)) : unescape(data);
  const headers = { "content-type": type || "text/plain;charset=US-ASCII" };
  return responseOf(Uint8Array.from(binary, (byte) => byte.charCodeAt(0)), { headers, url, statusText: "OK", type: "basic" });
}

globalThis.fetch = async function fetch(input, init) {
  const given = new Request(input, init);
  const { method, headers, signal } = given;
  if (given.url.startsWith("data:")) return fetchData(given.url);

  let content = takeContent(given);
  if (content instanceof Blob) content = await readAll(content);
  if (content === null && /^(POST|PUT|PATCH)$/.test(method)) content = new Uint8Array();

  if (!(content instanceof ReadableStream)) headers.delete("content-length");
  for (const [name, value] of Object.entries(defaults.headers)) if (!headers.has(name)) headers.set(name, value);

  const request = { url: new URL(given.url), method, headers, content };
  for (let hops = 0; hops <= REDIRECTS_MAX; hops++) {
    const { body, ...head } = await send(request, signal);
    const isRedirect = REDIRECTS.includes(head.status) && head.headers.has("location");
    if (!isRedirect || given.redirect === "manual") {
      const statusText = defaults.statusTexts[head.status] ?? "";
      return responseOf(decode(body, head.headers), { ...head, statusText, type: "basic", redirected: hops > 0 });
    }

    await body?.cancel();
    if (given.redirect === "error") throw new TypeError("fetch failed: unexpected redirect");
    redirect(request, head);
  }
  throw new TypeError(`fetch failed: more than ${REDIRECTS_MAX} redirects`);
};
