// `Request` and `Response`. The engine's own drop headers, throw on text that is not UTF-8, and read a
// `Blob` or `FormData` in tasks of the engine's event loop, which event-loop.js would hold up.

export const REDIRECTS = [301, 302, 303, 307, 308];
export const STATUSES_WITHOUT_BODY = [204, 205, 304];
const USUAL_METHOD = /^(DELETE|GET|HEAD|OPTIONS|POST|PUT)$/i;
const REQUEST_DEFAULTS = { cache: "default", credentials: "same-origin", keepalive: false, mode: "cors", redirect: "follow" };

const encoder = new TextEncoder();
const decoder = new TextDecoder();

// The engine does not tell whether a stream has been read.
const opened = new WeakSet();
const { getReader } = ReadableStream.prototype;

ReadableStream.prototype.getReader = function (options) {
  opened.add(this);
  return getReader.call(this, options);
};

ReadableStream.prototype.values = function ({ preventCancel = false } = {}) {
  const reader = this.getReader();
  let isDone = false;
  const release = () => {
    isDone = true;
    reader.releaseLock();
  };
  const onChunk = (chunk) => {
    if (chunk.done && !isDone) release();
    return chunk;
  };
  const onError = (error) => {
    if (!isDone) release();
    throw error;
  };

  return {
    next: () => (isDone ? Promise.resolve({ value: undefined, done: true }) : reader.read().then(onChunk, onError)),
    async return(value) {
      if (isDone) return { value, done: true };

      const cancelled = preventCancel ? undefined : reader.cancel(value);
      release();
      await cancelled;
      return { value, done: true };
    },
    [Symbol.asyncIterator]() {
      return this;
    },
  };
};
ReadableStream.prototype[Symbol.asyncIterator] = ReadableStream.prototype.values;

function streamOf(content) {
  const pull = async (controller) => {
    const bytes = await readAll(content);
    if (bytes.length > 0) controller.enqueue(bytes);
    controller.close();
  };
  return new ReadableStream({ pull }, { highWaterMark: 0 });
}

Blob.prototype.stream = function () {
  return streamOf(this);
};

/** Returns the bytes of a body's content, in a buffer of their own. */
export async function readAll(content) {
  if (content instanceof Blob) return new Uint8Array(await content.arrayBuffer());
  if (!(content instanceof ReadableStream)) return content?.slice() ?? new Uint8Array();

  const parts = [];
  for await (const part of content) {
    if (!(part instanceof Uint8Array)) throw new TypeError("Received non-Uint8Array chunk");
    parts.push(part);
  }

  const whole = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    whole.set(part, at);
    at += part.length;
  }
  return whole;
}

function encodeForm(form) {
  const boundary = `----form${Math.random().toString(36).slice(2)}${Math.random().toString(36).slice(2)}`;
  const quote = (text) => `"${text.replace(/["\r\n]/g, encodeURIComponent)}"`;

  const parts = [...form].flatMap(([name, value]) => {
    const head = `--${boundary}\r\nContent-Disposition: form-data; name=${quote(name)}`;
    if (typeof value === "string") return [`${head}\r\n\r\n`, value.replace(/\r\n?|\n/g, "\r\n"), "\r\n"];

    const type = value.type || "application/octet-stream";
    return [`${head}; filename=${quote(value.name)}\r\nContent-Type: ${type}\r\n\r\n`, value, "\r\n"];
  });
  return new Blob([...parts, `--${boundary}--\r\n`], { type: `multipart/form-data; boundary=${boundary}` });
}

function decodePart(form, bytes, headEnd) {
  const head = decoder.decode(bytes.subarray(0, headEnd));
  const content = bytes.subarray(headEnd + "\r\n\r\n".length);
  const parameter = (name) => new RegExp(`; *${name}="([^"]*)"`, "i").exec(head)?.[1].replace(/%(22|0D|0A)/g, decodeURIComponent);

  const type = /^content-type: *(.*)/im.exec(head)?.[1] ?? "text/plain";
  const file = parameter("filename");
  form.append(parameter("name"), file === undefined ? decoder.decode(content) : new File([content], file, { type }));
}

function decodeForm(bytes, type) {
  const form = new FormData();
  if (/^application\/x-www-form-urlencoded/i.test(type)) {
    for (const [name, value] of new URLSearchParams(decoder.decode(bytes))) form.append(name, value);
    return form;
  }

  // In this text, each byte is one character.
  const text = new TextDecoder("latin1").decode(bytes);
  const [, boundary] = /^multipart\/form-data;.*\bboundary="?([^";]+)/i.exec(type) ?? [];
  if (!boundary || !text.includes(`--${boundary}--`)) throw new TypeError("Failed to parse body as FormData.");

  let start = text.indexOf(`--${boundary}`) + `--${boundary}`.length;
  while (!text.startsWith("--", start)) {
    const end = text.indexOf(`\r\n--${boundary}`, start);
    const headEnd = text.indexOf("\r\n\r\n", start);
    if (headEnd < 0 || headEnd > end) throw new TypeError("Failed to parse body as FormData.");

    decodePart(form, bytes.subarray(start, end), headEnd - start);
    start = end + `\r\n--${boundary}`.length;
  }
  return form;
}

function streamOfIterable(iterable) {
  const iterator = iterable[Symbol.asyncIterator]();
  async function pull(controller) {
    const { done, value } = await iterator.next();
    if (done) controller.close();
    else controller.enqueue(typeof value === "string" ? encoder.encode(value) : value);
  }
  return new ReadableStream({ pull, cancel: () => iterator.return?.() }, { highWaterMark: 0 });
}

// Returns a body as `content`, which is bytes, a blob or a stream, with the content type that it implies.
function extract(body) {
  if (body === undefined || body === null) return { content: null };
  if (body instanceof ReadableStream) return { content: body };
  if (body instanceof FormData) return extract(encodeForm(body));
  if (body instanceof Blob) return { content: body, type: body.type };
  if (body instanceof ArrayBuffer) return { content: new Uint8Array(body.slice(0)) };
  if (ArrayBuffer.isView(body)) return { content: new Uint8Array(body.buffer, body.byteOffset, body.byteLength).slice() };
  if (body[Symbol.asyncIterator]) return { content: streamOfIterable(body) };

  const type = body instanceof URLSearchParams ? "application/x-www-form-urlencoded" : "text/plain";
  return { content: encoder.encode(String(body)), type: `${type};charset=UTF-8` };
}

/** Returns a message's content, which can be taken only once. */
export let takeContent;
let copyContent;

class Body {
  #content;
  #headers;
  #isUsed = false;

  static {
    takeContent = (message) => {
      message.#checkUnused();
      message.#isUsed = message.#content !== null;
      return message.#content;
    };

    copyContent = (message) => {
      message.#checkUnused();
      if (!(message.#content instanceof ReadableStream)) return message.#content;

      const [own, copy] = message.#content.tee();
      message.#content = own;
      return copy;
    };
  }

  constructor(body, headers) {
    const { content, type } = extract(body);
    this.#content = content;
    this.#headers = new Headers(headers ?? undefined);
    if (type && !this.#headers.has("content-type")) this.#headers.set("content-type", type);
  }

  get headers() {
    return this.#headers;
  }

  get body() {
    if (this.#content !== null && !(this.#content instanceof ReadableStream)) this.#content = streamOf(this.#content);
    return this.#content;
  }

  get bodyUsed() {
    return this.#isUsed || opened.has(this.#content) || this.#content?.locked === true;
  }

  async bytes() {
    return readAll(takeContent(this));
  }

  async arrayBuffer() {
    return (await readAll(takeContent(this))).buffer;
  }

  async text() {
    return decoder.decode(await readAll(takeContent(this)));
  }

  async json() {
    return JSON.parse(decoder.decode(await readAll(takeContent(this))));
  }

  async blob() {
    const type = this.#headers.get("content-type")?.replace(/\s*;\s*/g, ";");
    return new Blob([await readAll(takeContent(this))], { type: type ?? "" });
  }

  async formData() {
    return decodeForm(await readAll(takeContent(this)), this.#headers.get("content-type") ?? "");
  }

  #checkUnused() {
    if (this.bodyUsed) throw new TypeError("Body is unusable: Body has already been read");
  }
}

// Gives a class a read-only property for each field of its instances' `head`.
function exposeHead(Class, tag, headOf, names) {
  const { prototype } = Object.defineProperty(Class, "name", { value: tag });
  Object.defineProperty(prototype, Symbol.toStringTag, { value: tag, configurable: true });
  for (const name of names) {
    const get = function () {
      return headOf(this)[name];
    };
    Object.defineProperty(prototype, name, { get, enumerable: true, configurable: true });
  }
}

function parseUrl(text) {
  try {
    return new URL(text);
  } catch (cause) {
    throw new TypeError(`Failed to parse URL from ${text}`, { cause });
  }
}

export class Request extends Body {
  #head = {};
  #signal;

  static {
    exposeHead(this, "Request", (request) => request.#head, ["url", "method", ...Object.keys(REQUEST_DEFAULTS)]);
  }

  constructor(input, init) {
    const base = input instanceof Request ? input : undefined;
    const url = parseUrl(base?.url ?? String(input));
    if (url.username || url.password) throw new TypeError("Request cannot be constructed from a URL that includes credentials");

    const given = String(init?.method ?? base?.method ?? "GET");
    const method = USUAL_METHOD.test(given) ? given.toUpperCase() : given;
    const body = init?.body ?? (base && takeContent(base)) ?? null;
    if (body !== null && (method === "GET" || method === "HEAD")) throw new TypeError("Request with GET/HEAD method cannot have body.");

    super(body, init?.headers ?? base?.headers);
    this.#head = { url: url.href, method };
    for (const name in REQUEST_DEFAULTS) this.#head[name] = init?.[name] ?? base?.[name] ?? REQUEST_DEFAULTS[name];
    this.#signal = init?.signal ?? base?.signal;
  }

  get signal() {
    return (this.#signal ??= new AbortController().signal);
  }

  get duplex() {
    return "half";
  }

  clone() {
    return new Request(this, { body: copyContent(this) });
  }
}

/** Returns a response with fields that its constructor does not take, such as `url`. */
export let responseOf;

export class Response extends Body {
  #head;

  static {
    exposeHead(this, "Response", (response) => response.#head, ["status", "statusText", "type", "url", "redirected"]);

    responseOf = (body, { headers, ...head }) => {
      const response = new Response(body, { headers });
      Object.assign(response.#head, head);
      return response;
    };
  }

  static error() {
    return responseOf(null, { status: 0, type: "error" });
  }

  static redirect(url, status = 302) {
    if (!REDIRECTS.includes(status)) throw new RangeError(`Invalid status code ${status}`);
    return new Response(null, { status, headers: { location: parseUrl(url).href } });
  }

  static json(value, init) {
    const text = JSON.stringify(value);
    if (text === undefined) throw new TypeError("Value is not JSON serializable");
    return new Response(new Blob([text], { type: "application/json" }), init);
  }

  constructor(body = null, init = undefined) {
    const status = Math.trunc(init?.status ?? 200);
    if (!(status >= 200 && status <= 599)) throw new RangeError('init["status"] must be in the range of 200 to 599, inclusive.');
    if (body !== null && STATUSES_WITHOUT_BODY.includes(status)) throw new TypeError(`Response constructor: Invalid response status code ${status}`);

    super(body, init?.headers);
    this.#head = { status, statusText: String(init?.statusText ?? ""), type: "default", url: "", redirected: false };
  }

  get ok() {
    return this.#head.status >= 200 && this.#head.status < 300;
  }

  clone() {
    return responseOf(copyContent(this), { ...this.#head, headers: this.headers });
  }
}

Object.assign(globalThis, { Request, Response });
