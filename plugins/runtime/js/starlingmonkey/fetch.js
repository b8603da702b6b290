// `fetch`, with redirects, gzip and abort signals. The host checks each hop against the allowlist.

import { extract, withBody } from "./bodies.js";
import { Exchange } from "./exchange.js";

// The Fetch Standard's limit.
const REDIRECTS_MAX = 20;
const REDIRECTS = [301, 302, 303, 307, 308];
const STATUSES_WITHOUT_BODY = [204, 205, 304];
// A body is read this far ahead, so that a short one is freed even if nobody reads it.
const READ_AHEAD = { highWaterMark: 65_536, size: (chunk) => chunk.length };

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
  const abort = () => stream.error(signal.reason);
  const end = (reason) => {
    signal?.removeEventListener("abort", abort);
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

  signal?.addEventListener("abort", abort);
  return new ReadableStream({ start: (controller) => void (stream = controller), pull, cancel: end }, READ_AHEAD);
}

// Makes one exchange. Returns the response's head and body.
async function send({ url, method, headers, content }, signal) {
  signal?.throwIfAborted();
  const pairs = [...headers];
  if (content instanceof Uint8Array) pairs.push(["content-length", String(content.length)]);

  const exchange = new Exchange(method, url, pairs);
  const abort = () => close(signal.reason);
  const close = (reason) => {
    signal?.removeEventListener("abort", abort);
    exchange.close(reason);
  };
  signal?.addEventListener("abort", abort);
  // The response may begin before the upload has ended.
  upload(exchange, content).catch(close);

  try {
    const head = await exchange.head();
    const hasBody = method !== "HEAD" && !STATUSES_WITHOUT_BODY.includes(head.status);
    const response = { status: head.status, headers: new Headers(head.headers), url: url.href };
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

globalThis.fetch = async function fetch(input, init) {
  const base = input instanceof Request ? input : { url: input };
  const signal = init?.signal ?? base.signal;
  const url = new URL(base.url);
  const method = (init?.method ?? base.method ?? "GET").toUpperCase();
  const headers = new Headers(init?.headers ?? base.headers);

  const { content, type } = await extract(init?.body ?? base.body);
  if (type && !headers.has("content-type")) headers.set("content-type", type);
  if (!(content instanceof ReadableStream)) headers.delete("content-length");

  const request = { url, method, headers, content };
  for (let hops = 0; hops <= REDIRECTS_MAX; hops++) {
    const { body, ...head } = await send(request, signal);
    const isRedirect = REDIRECTS.includes(head.status) && head.headers.has("location");
    if (!isRedirect || init?.redirect === "manual") {
      const isGzip = body && /^(x-)?gzip$/i.test(head.headers.get("content-encoding"));
      return withBody({ ...head, redirected: hops > 0 }, isGzip ? gunzip(body) : body);
    }

    await body?.cancel();
    if (init?.redirect === "error") throw new TypeError("fetch failed: unexpected redirect");
    redirect(request, head);
  }
  throw new TypeError(`fetch failed: more than ${REDIRECTS_MAX} redirects`);
};
