export const { TextDecoder, TextEncoder } = globalThis;

const tagOf = (value) => Object.prototype.toString.call(value).slice(8, -1);
const isObject = (value) => typeof value === "object" && value !== null;

// The library's JSON check asks several of these about every object, and a proxy may throw.
const instanceOf = (...classes) => (value) => {
  try {
    return classes.some((Class) => value instanceof Class);
  } catch {
    return false;
  }
};

export const types = {
  isAnyArrayBuffer: instanceOf(ArrayBuffer),
  isBoxedPrimitive: instanceOf(Number, String, Boolean, BigInt, Symbol),
  isDate: instanceOf(Date),
  isGeneratorObject: (value) => tagOf(value).endsWith("Generator"),
  isMap: instanceOf(Map),
  isNativeError: instanceOf(Error),
  isPromise: instanceOf(Promise),
  isSet: instanceOf(Set),
  isTypedArray: instanceOf(Object.getPrototypeOf(Uint8Array)),
};

const isCollection = (value) => value instanceof Map || value instanceof Set;

/** Unlike that of Node.js, this depends on the order in a `Map` or `Set`. */
export function isDeepStrictEqual(one, other) {
  if (Object.is(one, other)) return true;
  if (!isObject(one) || !isObject(other) || Object.getPrototypeOf(one) !== Object.getPrototypeOf(other)) return false;
  if (isCollection(one)) return isDeepStrictEqual([...one], [...other]);
  if (one instanceof Date || one instanceof RegExp || one instanceof Error) {
    if (String(one.valueOf()) !== String(other.valueOf())) return false;
  }

  const keys = Object.keys(one);
  const hasSame = (key) => Object.hasOwn(other, key) && isDeepStrictEqual(one[key], other[key]);
  return keys.length === Object.keys(other).length && keys.every(hasSame);
}

/** Describes a value on one line. */
export function inspect(value, { depth = 2, maxStringLength = 10_000 } = {}) {
  if (typeof value === "string") {
    const more = value.length - maxStringLength;
    return `'${JSON.stringify(value.slice(0, maxStringLength)).slice(1, -1)}'${more > 0 ? `... ${more} more characters` : ""}`;
  }
  if (typeof value === "bigint") return `${value}n`;
  if (typeof value === "function") return value.name ? `[Function: ${value.name}]` : "[Function (anonymous)]";
  if (!isObject(value) || value instanceof RegExp || value instanceof Error) return String(value);
  if (value instanceof Date) return value.toJSON() ?? "Invalid Date";

  const name = value.constructor?.name ?? "[Object: null prototype]";
  if (depth < 0) return `[${name}]`;

  const inner = (item) => inspect(item, { depth: depth - 1, maxStringLength });
  const list = (open, items, close) => (items.length > 0 ? `${open} ${items.join(", ")} ${close}` : open + close);
  if (Array.isArray(value)) return list("[", value.map(inner), "]");
  if (isCollection(value)) return list(`${name}(${value.size}) {`, [...value].map(inner), "}");

  const fields = Object.entries(value).map(([key, item]) => `${key}: ${inner(item)}`);
  return list(name === "Object" ? "{" : `${name} {`, fields, "}");
}
inspect.custom = Symbol.for("nodejs.util.inspect.custom");

export function promisify(withCallback) {
  return function (...args) {
    return new Promise((resolve, reject) => {
      withCallback.call(this, ...args, (error, value) => (error ? reject(error) : resolve(value)));
    });
  };
}
