// Corrects the small ways in which the engine's web APIs differ from those of Node.js.

import { define } from "../define.js";
import { withCode } from "../errors.js";

const INSPECT = Symbol.for("nodejs.util.inspect.custom");
const URL_FIELDS = ["href", "origin", "protocol", "username", "password", "host", "hostname", "port", "pathname", "search", "searchParams", "hash"];

for (const name of ["FormData", "Headers", "TransformStream", "URL", "URLSearchParams", "WritableStream"]) {
  define(globalThis[name].prototype, { [Symbol.toStringTag]: name });
}

/** Replaces a global class by one that `construct` builds. It gets a function that runs the engine's constructor. */
export function wrapConstructor(name, construct) {
  const Engine = globalThis[name];
  const Wrapped = new Proxy(Engine, {
    construct: (_, args, target) => construct((...own) => Reflect.construct(Engine, own, target === Wrapped ? Engine : target), ...args),
  });

  define(Engine.prototype, { constructor: Wrapped });
  define(globalThis, { [name]: Wrapped });
}

wrapConstructor("URL", (create, input, base) => {
  try {
    return base === undefined ? create(input) : create(input, String(base));
  } catch {
    throw Object.assign(new TypeError("Invalid URL"), { code: "ERR_INVALID_URL", input: String(input) });
  }
});

define(URL, {
  parse(input, base) {
    try {
      return new URL(input, base);
    } catch {
      return null;
    }
  },

  canParse: (input, base) => URL.parse(input, base) !== null,
});

wrapConstructor("URLSearchParams", (create, init) => create(init ?? ""));

wrapConstructor("TextDecoder", (create, label = "utf-8", options = {}) => {
  try {
    return create(label, options);
  } catch {
    throw withCode("ERR_ENCODING_NOT_SUPPORTED", new RangeError(`The "${label}" encoding is not supported`));
  }
});

const { decode } = TextDecoder.prototype;

TextDecoder.prototype.decode = function (bytes, options) {
  try {
    return decode.call(this, bytes, options);
  } catch (error) {
    const isBytes = bytes === undefined || bytes instanceof ArrayBuffer || ArrayBuffer.isView(bytes);
    if (!isBytes) throw withCode("ERR_INVALID_ARG_TYPE", error);
    throw withCode("ERR_ENCODING_INVALID_ENCODED_DATA", new TypeError(`The encoded data was not valid for encoding ${this.encoding}`));
  }
};

for (const name of ["atob", "btoa"]) {
  const convert = globalThis[name];
  globalThis[name] = (text) => {
    try {
      return convert(text);
    } catch {
      throw new DOMException("Invalid character", "InvalidCharacterError");
    }
  };
}

// The engine keeps these objects' state where `inspect` cannot see it.
function showAs(Class, describe) {
  define(Class.prototype, {
    [INSPECT](depth, options, inspect) {
      return `${this[Symbol.toStringTag]} ${describe(this, (value) => inspect(value, options))}`;
    },
  });
}

const pick = (object, names) => Object.fromEntries(names.map((name) => [name, object[name]]));

showAs(URL, (url, show) => show(pick(url, URL_FIELDS)));
showAs(Headers, (headers, show) => show(Object.fromEntries(headers)));
showAs(Blob, (blob, show) => show(pick(blob, ["size", "type"])));
showAs(Request, (request, show) => show(pick(request, ["method", "url", "headers"])));
showAs(Response, (response, show) => show(pick(response, ["status", "statusText", "headers", "bodyUsed", "ok", "url"])));
showAs(URLSearchParams, (parameters, show) => {
  const pairs = Array.from(parameters, (pair) => pair.map((text) => show(text)).join(" => "));
  return pairs.length > 0 ? `{ ${pairs.join(", ")} }` : "{}";
});

// No script can read a promise's state, and `inspect` would call each one pending.
define(Promise.prototype, { [INSPECT]: () => "Promise { <unknown in the sandbox> }" });
