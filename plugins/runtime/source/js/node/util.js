// `inspect` and `format` are those of Node.js itself. Most of the rest is from packages too.

import { parseArgs } from "@pkgjs/parseargs";
import comparisons from "assert/build/internal/util/comparisons.js";
import extracted from "node-inspect-extracted";
import portable from "util/";

import { invalidType, withCode } from "../guest/errors.js";
import { shapes } from "../guest/namespaces.js";
import { complete } from "../guest/shapes.js";
import "../guest/web/corrections.js";

export const { format, formatWithOptions, inspect, stripVTControlCharacters } = extracted;
export const { callbackify, inherits, _extend, isArray } = portable;
export const { isDeepStrictEqual } = comparisons;
export { parseArgs };
export const toUSVString = (text) => `${text}`.toWellFormed();
export const { TextEncoder, TextDecoder } = globalThis;

const tagOf = (value) => Object.prototype.toString.call(value).slice(8, -1);

// The library's JSON check asks several of these about every object, and a proxy may throw.
const instanceOf = (...classes) => (value) => {
  try {
    return typeof value === "object" && classes.some((Class) => value instanceof Class);
  } catch {
    return false;
  }
};

// No script can tell a proxy, except by seeing it made.
const proxies = new WeakSet();

function remember(proxy) {
  proxies.add(proxy);
  return proxy;
}

globalThis.Proxy = new Proxy(Proxy, { construct: (Class, args) => remember(new Class(...args)) });

export const types = {
  ...portable.types,
  isAnyArrayBuffer: instanceOf(ArrayBuffer),
  isAsyncFunction: (value) => /^Async(Generator)?Function$/.test(tagOf(value)),
  isBoxedPrimitive: instanceOf(Number, String, Boolean, BigInt, Symbol),
  isCryptoKey: (value) => tagOf(value) === "CryptoKey",
  isDate: instanceOf(Date),
  isGeneratorFunction: (value) => tagOf(value).endsWith("GeneratorFunction"),
  isGeneratorObject: (value) => tagOf(value).endsWith("Generator"),
  isKeyObject: (value) => tagOf(value) === "KeyObject",
  isMap: instanceOf(Map),
  isNativeError: instanceOf(Error),
  isPromise: instanceOf(Promise),
  isProxy: (value) => proxies.has(value),
  isRegExp: instanceOf(RegExp),
  isSet: instanceOf(Set),
  isTypedArray: instanceOf(Object.getPrototypeOf(Uint8Array)),
  isUint8Array: instanceOf(Uint8Array),
};
complete(types, shapes.modules["util/types"], (name) => `types.${name} of node:util`);

// The package's `promisify` has a private symbol, so it would miss the custom forms of other packages.
export function promisify(original) {
  if (typeof original !== "function") throw invalidType("original", "of type function");
  return original[promisify.custom] ?? portable.promisify(original);
}
promisify.custom = Symbol.for("nodejs.util.promisify.custom");

export function styleText(styles, text, { validateStream = true } = {}) {
  const codes = [styles].flat().map((style) => inspect.colors[style]);
  if (codes.includes(undefined)) throw withCode("ERR_INVALID_ARG_VALUE", new TypeError(`The argument 'format' is invalid. Received ${inspect(styles)}`));

  // A log is no terminal.
  if (validateStream && !process.env.FORCE_COLOR) return text;
  return codes.reduceRight((inner, [open, close]) => `\x1b[${open}m${inner}\x1b[${close}m`, text);
}

export function deprecate(original, message, code) {
  let hasWarned = false;
  function deprecated(...args) {
    if (!hasWarned) process.emitWarning(message, "DeprecationWarning", code);
    hasWarned = true;
    return new.target ? Reflect.construct(original, args, new.target) : original.apply(this, args);
  }

  if (original.prototype) deprecated.prototype = original.prototype;
  return Object.setPrototypeOf(deprecated, original);
}

// The package reads `NODE_DEBUG` while the snapshot is built.
export function debuglog(section) {
  const sections = (process.env.NODE_DEBUG ?? "").toLowerCase().split(",");
  const matches = (one) => (one.endsWith("*") ? section.toLowerCase().startsWith(one.slice(0, -1)) : one === section.toLowerCase());
  const enabled = sections.some(matches);

  const log = (...values) => void (enabled && process.stderr.write(`${section.toUpperCase()} ${process.pid}: ${format(...values)}\n`));
  return Object.assign(log, { enabled });
}
export { debuglog as debug };
