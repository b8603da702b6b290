// The bodies of requests and responses. The engine reads a `Blob` or `FormData` in tasks of its own
// event loop, which event-loop.js would hold up, so both become plain streams here.

const encoder = new TextEncoder();

Blob.prototype.stream = function () {
  const pull = async (controller) => {
    if (this.size > 0) controller.enqueue(new Uint8Array(await this.arrayBuffer()));
    controller.close();
  };
  return new ReadableStream({ pull }, { highWaterMark: 0 });
};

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

/** Returns a body as `content`, which is bytes or a stream, with the content type that it implies. */
export async function extract(body) {
  if (body === undefined || body === null) return {};
  if (body instanceof ReadableStream) return { content: body };
  if (body instanceof FormData) return extract(encodeForm(body));
  if (body instanceof Blob) return { content: new Uint8Array(await body.arrayBuffer()), type: body.type };
  if (body instanceof ArrayBuffer) return { content: new Uint8Array(body.slice(0)) };
  if (ArrayBuffer.isView(body)) return { content: new Uint8Array(body.buffer, body.byteOffset, body.byteLength).slice() };

  const type = body instanceof URLSearchParams ? "application/x-www-form-urlencoded" : "text/plain";
  return { content: encoder.encode(String(body)), type: `${type};charset=UTF-8` };
}

function construct(body, create) {
  const blob = body instanceof FormData ? encodeForm(body) : body;
  if (!(blob instanceof Blob)) return create(body);

  const message = create(blob.stream());
  if (blob.type && !message.headers.has("content-type")) message.headers.set("content-type", blob.type);
  return message;
}

globalThis.Request = new Proxy(Request, {
  construct: (Class, [input, init], target) =>
    construct(init?.body, (body) => Reflect.construct(Class, [input, body === init?.body ? init : { ...init, body }], target)),
});

globalThis.Response = new Proxy(Response, {
  construct: (Class, [given, init], target) => construct(given, (body) => Reflect.construct(Class, [body, init], target)),
});

export function withBody({ status, statusText, headers, url, redirected }, body) {
  return Object.defineProperties(new Response(body, { status, statusText, headers }), {
    url: { value: url },
    redirected: { value: redirected },
  });
}

for (const { prototype } of [Request, Response]) {
  prototype.bytes ??= async function () {
    return new Uint8Array(await this.arrayBuffer());
  };
}

// A response's body cannot be replaced, so the original reads its half through a second copy.
Response.prototype.clone = function () {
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
