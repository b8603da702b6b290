/** Restores a value from its JSON form and its shape. `pack.ts` is the inverse. */

import { CHANGEABLE, innerOf, isMembers, isStructure, itemShapes, member } from "./shapes.js";
import { put, type Shape, tagOf } from "./shapes.js";

type Fields = Record<string, unknown>;

const byName = <T extends { name: string }>(...classes: T[]) =>
  new Map(classes.map((Class) => [Class.name, Class]));

// A journal is data, so a name in it selects only among these classes.
export const TYPED_ARRAYS = byName<{ name: string; from(items: never[]): unknown }>(
  ...[Int8Array, Uint8ClampedArray, Int16Array, Uint16Array, Int32Array, Uint32Array],
  ...[Float32Array, Float64Array, BigInt64Array, BigUint64Array],
);
export const ERRORS = byName<{ name: string; prototype: Error }>(
  ...[Error, AggregateError, EvalError, RangeError, ReferenceError],
  ...[SyntaxError, TypeError, URIError],
);

const bytesOf = (text: string) => new Uint8Array(Buffer.from(text, "base64"));

const SCALARS = new Map<string, (form: never) => unknown>(
  Object.entries({
    float: (text: string) => Number(text),
    "negative-zero": () => -0,
    bigint: (text: string) => BigInt(text),
    instant: (text: string) => new Date(text),
    bytes: bytesOf,
    buffer: (form: { data: number[] }) => Buffer.from(form.data),
    "array-buffer": (text: string) => bytesOf(text).buffer,
    "data-view": (text: string) => new DataView(bytesOf(text).buffer),
    url: (text: string) => new URL(text),
    "url-search-params": (text: string) => new URLSearchParams(text),
    headers: (entries: [string, string][]) => new Headers(entries),
    regexp: (text: string) => {
      const end = text.lastIndexOf("/");
      return new RegExp(text.slice(1, end), text.slice(end + 1));
    },
  }),
);

/**
 * A part whose shape is unknown or does not fit, as another language's may, stays JSON. An instance
 * of a program's class becomes its plain content, and `lost` names the class.
 */
export class Unpacker {
  lost?: string;

  /** Leaves `form` as it is, although the result may share parts of it. */
  unpack(form: unknown, shape: Shape): unknown {
    if (shape === null) return form;
    try {
      return this.#unpack(form, shape);
    } catch {
      return form;
    }
  }

  #unpack(form: unknown, shape: Shape): unknown {
    if (form === null) return shape === "undefined" ? undefined : null;
    if (typeof shape === "string") return SCALARS.get(shape)?.(form as never) ?? form;
    if (isStructure(shape)) return this.#members(form, shape);

    const [, first, second] = shape as unknown[];
    const content = <T>() => this.unpack(form, innerOf(shape)) as T;
    switch (tagOf(shape)) {
      case "map":
        return new Map(content<[unknown, unknown][]>());
      case "set":
        return new Set(content<unknown[]>());
      case "typed-array":
        return TYPED_ARRAYS.get(String(first))?.from(content()) ?? form;
      case "bare":
        return Object.assign(Object.create(null) as Fields, content<Fields>());
      case "assign": {
        // The result must not share its parts with the shape, which other items may use too.
        const fields = this.unpack(JSON.parse(JSON.stringify(first)), second as Shape) as Fields;
        const array = [...content<unknown[]>()];
        for (const [key, value] of Object.entries(fields)) put(array as never, key, value);
        return array;
      }
      case "error":
        return toError(String(first), second as string[], content());
      case "instance":
        this.lost ??= String(first);
        return content();
      default:
        return form;
    }
  }

  #members(form: unknown, shape: Shape): unknown {
    if (Array.isArray(form)) {
      return itemShapes(shape, form.length).map((own, index) => this.unpack(form[index], own));
    }
    if (typeof form !== "object") return form;

    const value: Fields = {};
    for (const [key, item] of Object.entries(form as Fields)) {
      put(value, key, this.unpack(item, member(shape, key)));
    }
    for (const [key, own] of isMembers(shape) ? Object.entries(shape) : []) {
      if (own === "undefined" && !Object.hasOwn(value, key)) put(value, key, undefined);
    }
    return value;
  }
}

function toError(name: string, listed: string[], fields: Fields): Error {
  const error = Object.setPrototypeOf(new Error(), (ERRORS.get(name) ?? Error).prototype) as Error;
  for (const [key, value] of Object.entries(fields)) {
    const enumerable = listed.includes(key);
    Object.defineProperty(error, key, { ...CHANGEABLE, enumerable, value });
  }
  return error;
}
