/** JSON that says what its value says. */

import { types } from "node:util";

import { QuorateError } from "./errors.js";
import { libraryError } from "./permanence.js";

/** A value that JSON cannot hold. */
interface Loss {
  what: string;
  advice: string;
}

const CIRCULAR: Loss = { what: "a circular reference", advice: "remove it" };
// A deeper value may be circular.
const PLAIN_DEPTH_MAX = 100;

/**
 * Like `JSON.stringify`, but refuses a value whose content would be lost. As usual, `toJSON` is
 * honoured, `undefined` is absent or `null`, and an object's methods are left out.
 */
export function stringify(root: unknown): string {
  // With a replacer, the engine is many times slower, above all in the sandbox.
  if (isPlainData(root, 0)) return JSON.stringify(root);

  const places = new Map<unknown, { holder: unknown; key: string }>();
  const pathOf = (holder: unknown, key: string): string => {
    const place = places.get(holder);
    if (!place) return "$";
    return pathOf(place.holder, place.key) + pathStep(Array.isArray(holder) ? Number(key) : key);
  };
  const ancestors: unknown[] = [];

  return JSON.stringify(root, function (this: Record<string, unknown>, key, value: unknown) {
    while (ancestors.length > 0 && ancestors.at(-1) !== this) places.delete(ancestors.pop());
    if (typeof value === "function" && places.has(this) && !Array.isArray(this)) return undefined;

    const loss = places.has(value) ? CIRCULAR : lossOf(value === null ? this[key] : value);
    if (loss) {
      const message = `cannot encode ${loss.what} at ${pathOf(this, key)} as JSON; ${loss.advice}`;
      throw new QuorateError(message, "invalid");
    }

    if (typeof value === "object" && value !== null) {
      ancestors.push(value);
      places.set(value, { holder: this, key });
    }
    return value;
  });
}

/** Whether a value has only the types of JSON itself, `undefined` and valid dates. */
function isPlainData(value: unknown, depth: number): boolean {
  if (typeof value === "string" || typeof value === "boolean") return true;
  if (typeof value === "number") return Number.isFinite(value);
  if (value === null || value === undefined) return true;
  if (typeof value !== "object" || depth === PLAIN_DEPTH_MAX) return false;

  const prototype: unknown = Object.getPrototypeOf(value);
  if (prototype === Date.prototype) return !lossOf(value);
  if ("toJSON" in value || Symbol.toStringTag in value) return false;
  if (prototype !== Object.prototype && prototype !== Array.prototype) return false;

  const members: unknown[] = Array.isArray(value) ? value : Object.values(value);
  for (let at = 0; at < members.length; at++) {
    if (!isPlainData(members[at], depth + 1)) return false;
  }
  return true;
}

/** Like `stringify`, but fails permanently, because another attempt would pass the same value. */
export function stringifyForTask(what: string, value: unknown): string {
  let json: string | undefined;
  try {
    json = stringify(value);
  } catch (error) {
    throw libraryError(`${what} is invalid: ${(error as Error).message}`);
  }
  if (json === undefined) throw libraryError(`${what} is undefined; use null`);
  return json;
}

/** Describes a value that JSON cannot hold. */
function lossOf(value: unknown): Loss | undefined {
  const loss = (what: string, advice: string) => ({ what, advice });
  if (typeof value === "number" && !Number.isFinite(value)) {
    return loss(String(value), "use null or a string");
  }
  if (typeof value === "bigint") return loss(`the BigInt ${value}n`, "use a string or a number");
  if (typeof value === "symbol") return loss(value.toString(), "use a string");
  if (typeof value === "function") return loss("a function", "call it");
  if (typeof value !== "object" || value === null || Array.isArray(value)) return undefined;

  const type = Object.prototype.toString.call(value).slice("[object ".length, -1);
  if (type === "Object") {
    // Such an instance has its content in private fields, and would become `{}`.
    const isPlain = Object.getPrototypeOf(value) === Object.prototype;
    if (isPlain || Object.keys(value).length > 0 || !hasMethods(value)) return undefined;
    return loss(`an instance of ${value.constructor.name}`, "convert it to plain data");
  }
  if (types.isBoxedPrimitive(value)) return lossOf(value.valueOf());
  if (types.isDate(value)) {
    return Number.isNaN(value.getTime()) ? loss("an invalid Date", "use null") : undefined;
  }
  if (types.isMap(value)) return loss("a Map", "convert it with `Object.fromEntries`");
  if (types.isPromise(value)) return loss("a Promise", "await it");
  if (types.isNativeError(value)) return loss(`an Error (${value.name})`, "use its message");
  const named = `${/^[AEIO]/.test(type) ? "an" : "a"} ${type}`;
  if (ArrayBuffer.isView(value)) return loss(named, "convert it to an array or to base64");
  // Any other built-in type keeps its content in internal slots, and would become `{}`.
  if (Object.keys(value).length > 0 && !types.isSet(value)) return undefined;
  const isIterable = Symbol.iterator in value;
  return loss(named, isIterable ? "convert it with `Array.from`" : "convert it to plain data");
}

/** Whether the object inherits a method or an accessor from a class. */
export function hasMethods(value: object): boolean {
  const prototype = Object.getPrototypeOf(value) as object | null;
  // The root of the chain is `Object.prototype`, possibly of another realm.
  if (prototype === null || Object.getPrototypeOf(prototype) === null) return false;
  if (Array.isArray(prototype)) return false;

  const isMethod = (key: string | symbol) => key !== "constructor" && key !== Symbol.toStringTag;
  return Reflect.ownKeys(prototype).some(isMethod) || hasMethods(prototype);
}

/** The part of a path, such as `$.items[2]`, that leads to one member. */
export function pathStep(key: string | number): string {
  if (typeof key === "number") return `[${key}]`;
  return /^[A-Za-z_]\w*$/.test(key) ? `.${key}` : `[${JSON.stringify(key)}]`;
}

let decoder: InstanceType<typeof TextDecoder> | undefined;

/** Parses JSON in UTF-8, which may start with a byte order mark. */
export function parse(data: Uint8Array): unknown {
  decoder ??= new TextDecoder("utf-8", { fatal: true });
  return JSON.parse(decoder.decode(data));
}
