// Adds redirects, gzip and abort signals to the engine's `fetch`, which makes a single exchange.
// The host checks each hop against the allowlist.

// The Fetch Standard's limit.
const REDIRECTS_MAX = 20;
const REDIRECTS = [301, 302, 303, 307, 308];

const engineFetch = globalThis.fetch;

// The engine ignores the signal of a request that has a body.
function abortable(promise, signal) {
  if (!signal) return promise;
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    promise.then(resolve, reject).then(() => signal.removeEventListener("abort", abort));
  });
}

// Copies a stream, with `guard` around each read. Cancelling the copy does not reach the source,
// because the engine ends the instance if bytes arrive for a cancelled body.
function relay(source, guard) {
  const reader = source.getReader();
  async function pull(controller) {
    const { done, value } = await guard(reader.read());
    if (done) controller.close();
    else controller.enqueue(value);
  }
  return new ReadableStream({ pull }, { highWaterMark: 0 });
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

function send({ url, method, headers, body }) {
  return new Promise((resolve, reject) => {
    // The engine would finish a failed upload as if it were complete, so the upload stalls instead.
    const stall = (error) => new Promise(() => reject(error));
    if (body instanceof ReadableStream) body = relay(body, (read) => read.catch(stall));

    // The engine drops the host's error code.
    const message = `fetch failed: no response from ${url.host}; the agent's log has the reason`;
    const failure = new TypeError(message);
    engineFetch(new Request(url.href, { method, headers, body })).then(resolve, () => reject(failure));
  });
}

function redirect(request, { status, headers }) {
  const target = new URL(headers.get("location"), request.url);
  if (target.origin !== request.url.origin)
    for (const name of ["authorization", "proxy-authorization", "cookie"]) request.headers.delete(name);
  request.url = target;

  if (status === 303 ? request.method !== "HEAD" : status < 303 && request.method === "POST") {
    Object.assign(request, { method: "GET", body: undefined });
    for (const name of ["content-type", "content-length"]) request.headers.delete(name);
  }
  if (request.body instanceof ReadableStream) throw new TypeError("fetch failed: cannot redirect a streamed body");
}

function withBody(response, body, redirected = response.redirected) {
  const { status, statusText, headers, url } = response;
  return Object.defineProperties(new Response(body, { status, statusText, headers }), {
    url: { value: url },
    redirected: { value: redirected },
  });
}

function decodedBody({ body, headers }, signal) {
  if (!body) return null;
  const isGzip = /^(x-)?gzip$/i.test(headers.get("content-encoding"));
  return relay(isGzip ? gunzip(body) : body, (read) => abortable(read, signal));
}

globalThis.fetch = async function fetch(input, init) {
  const base = input instanceof Request ? input : { url: input };
  const signal = init?.signal ?? base.signal;
  const request = {
    url: new URL(base.url),
    method: (init?.method ?? base.method ?? "GET").toUpperCase(),
    headers: new Headers(init?.headers ?? base.headers),
    body: init?.body ?? base.body,
  };

  for (let hops = 0; hops <= REDIRECTS_MAX; hops++) {
    if (signal?.aborted) throw signal.reason;
    const response = await abortable(send(request), signal);
    const isRedirect = REDIRECTS.includes(response.status) && response.headers.has("location");
    if (!isRedirect || init?.redirect === "manual") return withBody(response, decodedBody(response, signal), hops > 0);
    if (init?.redirect === "error") throw new TypeError("fetch failed: unexpected redirect");
    redirect(request, response);
  }
  throw new TypeError(`fetch failed: more than ${REDIRECTS_MAX} redirects`);
};

for (const { prototype } of [Request, Response]) {
  prototype.bytes ??= async function () {
    return new Uint8Array(await this.arrayBuffer());
  };
}

// A response's body cannot be replaced, so the original reads its half through a second copy.
Response.prototype.clone ??= function () {
  const [own, other] = (this.body?.tee() ?? [null, null]).map((body) => withBody(this, body));
  for (const name of ["body", "bodyUsed"]) Object.defineProperty(this, name, { get: () => own[name], configurable: true });
  for (const name of ["arrayBuffer", "blob", "formData", "json", "text"]) this[name] = () => own[name]();
  return other;
};

ReadableStream.prototype[Symbol.asyncIterator] ??= async function* () {
  const reader = this.getReader();
  try {
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) yield chunk.value;
  } finally {
    reader.releaseLock();
    await this.cancel();
  }
};
