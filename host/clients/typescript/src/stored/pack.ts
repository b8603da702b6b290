/** Splits a value into its JSON form and its shape. `unpack.ts` is the inverse. */

import { types } from "node:util";

import { hasMethods, pathStep } from "../json.js";
import { type Members, ofArray, ofObject, put, type Shape } from "./shapes.js";
import { ERRORS, TYPED_ARRAYS } from "./unpack.js";

export interface Packed {
  json: string;
  shape: Shape;
  /** Why a part of the value can come back only through a schema. */
  loss?: string;
}

type Fields = Record<string, unknown>;

/** Throws an error that names the place of what cannot be stored. */
export function pack(value: unknown): Packed {
  const packer = new Packer();
  const json = JSON.stringify(packer.pack(value));
  return { json, shape: packer.shape, loss: packer.loss };
}

/** Each method returns a form and leaves its shape in `shape`, so plain data needs no pairs. */
class Packer {
  shape: Shape = null;
  loss?: string;
  readonly #path: (string | number)[] = [];
  readonly #ancestors: object[] = [];

  pack(value: unknown): unknown {
    this.shape = null;
    switch (typeof value) {
      case "string":
      case "boolean":
        return value;
      case "number":
        if (!Number.isFinite(value)) return this.#as("float", String(value));
        return Object.is(value, -0) ? this.#as("negative-zero", 0) : value;
      case "bigint":
        return this.#as("bigint", String(value));
      case "undefined":
        return this.#as("undefined", null);
      case "function":
        throw this.#refusal("a function", "call it");
      case "symbol":
        throw this.#refusal(value.toString(), "use a string");
    }
    if (value === null) return null;

    const object = value as object;
    if (this.#ancestors.includes(object)) throw this.#refusal("a circular reference", "remove it");
    this.#ancestors.push(object);
    const form = this.#object(object);
    this.#ancestors.pop();
    return form;
  }

  #object(value: object): unknown {
    const prototype = Object.getPrototypeOf(value) as object | null;
    const hasToJson = typeof (value as Fields).toJSON === "function";
    if (prototype === Object.prototype && !hasToJson) return this.#fields(value as Fields);
    if (prototype === Array.prototype) return this.#array(value as unknown[]);
    if (prototype === null) return this.#inside(["bare"], this.#fields(value as Fields));

    const builtIn = this.#builtIn(value);
    if (builtIn !== undefined) return builtIn;

    const name = className(value);
    if (hasToJson) {
      const key = String(this.#path.at(-1) ?? "");
      const json = (value as { toJSON(key: string): unknown }).toJSON(key);
      return this.#lost(name, json === value ? this.#fields(value as Fields) : this.pack(json));
    }

    const tag = Object.prototype.toString.call(value).slice("[object ".length, -1);
    if (types.isPromise(value)) throw this.#refusal("a Promise", "await it");
    if (types.isNativeError(value)) throw this.#refusal(`an Error (${name})`, "use its message");
    if (types.isBoxedPrimitive(value)) return this.pack(value.valueOf());
    // Any other built-in type keeps its content in internal slots.
    const isOpaque = tag !== "Object" && Object.keys(value).length === 0;
    if (!Array.isArray(value) && (isOpaque || types.isMap(value) || types.isSet(value))) {
      throw this.#refusal(`an instance of ${name}`, "convert it to plain data");
    }

    const form = Array.isArray(value) ? this.#array(value) : this.#fields(value as Fields);
    return hasMethods(value) ? this.#lost(name, form) : form;
  }

  /** Goes by names, because a test runner may give the program other copies of these classes. */
  #builtIn(value: object): unknown {
    const name = className(value);
    if (name === "Date" && types.isDate(value)) {
      const isValid = !Number.isNaN(value.getTime());
      return this.#as("instant", isValid ? value.toISOString() : "Invalid Date");
    }
    if (name === "Map" && types.isMap(value)) return this.#inside(["map"], this.#items([...value]));
    if (name === "Set" && types.isSet(value)) return this.#inside(["set"], this.#items([...value]));
    if (name === "Array" && Array.isArray(value)) return this.#array(value);

    if (Buffer.isBuffer(value)) return this.#as("buffer", value.toJSON());
    if (types.isAnyArrayBuffer(value)) {
      return this.#as("array-buffer", base64(new Uint8Array(value)));
    }
    if (ArrayBuffer.isView(value)) {
      const bytes = new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
      if (name === "Uint8Array") return this.#as("bytes", base64(bytes));
      if (name === "DataView") return this.#as("data-view", base64(bytes));
      if (TYPED_ARRAYS.has(name)) {
        return this.#inside(["typed-array", name], this.#items([...(value as Float64Array)]));
      }
    }

    if (value instanceof URL) return this.#as("url", value.href);
    if (value instanceof URLSearchParams) return this.#as("url-search-params", value.toString());
    if (typeof Headers === "function" && value instanceof Headers) {
      return this.#as("headers", [...value]);
    }
    if (name === "RegExp" && "source" in value) return this.#as("regexp", String(value));
    if (ERRORS.has(name) && types.isNativeError(value)) return this.#error(name, value);
    return undefined;
  }

  #error(name: string, error: Error): unknown {
    const fields: Fields = { message: error.message, stack: error.stack, ...(error as object) };
    for (const key of ["cause", "errors"]) {
      if (Object.hasOwn(error, key)) fields[key] = Reflect.get(error, key);
    }
    return this.#inside(["error", name, Object.keys(error)], this.#fields(fields));
  }

  #fields(value: Fields): Fields {
    const form: Fields = {};
    let members: Members | undefined;
    let method: string | undefined;

    for (const key of Object.keys(value)) {
      const item = value[key];
      if (typeof item === "function") {
        method ??= key;
        continue;
      }

      this.#path.push(key);
      const packed = this.pack(item);
      this.#path.pop();
      if (item !== undefined) put(form, key, packed);
      if (this.shape !== null) put((members ??= {}), key, this.shape);
    }

    this.shape = members ? ofObject(members, form) : null;
    if (method === undefined) return form;

    this.loss ??= `the function at ${this.#place()}${pathStep(method)} would be lost`;
    return this.#inside(["instance", "Object"], form);
  }

  /** An array may have fields too, as the match of a regular expression does. */
  #array(value: unknown[]): unknown[] {
    const form = this.#items(value);
    const keys = Object.keys(value);
    // Indices come first.
    if (keys.length === 0 || isIndex(keys.at(-1) as string)) return form;

    const inner = this.shape;
    const named = Object.entries(value).filter(([key]) => !isIndex(key));
    const fields = this.#fields(Object.fromEntries(named));
    return this.#as(["assign", fields, this.shape, inner], form);
  }

  #items(items: unknown[]): unknown[] {
    const forms: unknown[] = [];
    let shapes: Shape[] | undefined;

    for (let index = 0; index < items.length; index++) {
      this.#path.push(index);
      forms.push(this.pack(items[index]));
      this.#path.pop();
      if (this.shape === null) continue;

      shapes ??= new Array<Shape>(items.length).fill(null);
      shapes[index] = this.shape;
    }
    return this.#as(shapes ? ofArray(shapes, forms) : null, forms);
  }

  #as<T>(shape: Shape, form: T): T {
    this.shape = shape;
    return form;
  }

  /** Wraps the shape of `form`, which has just been packed. */
  #inside<T>(head: unknown[], form: T): T {
    return this.#as([...head, this.shape], form);
  }

  #lost<T>(name: string, form: T): T {
    this.loss ??= `the instance of ${name} at ${this.#place()} would lose its methods`;
    return this.#inside(["instance", name], form);
  }

  #place(): string {
    return `$${this.#path.map(pathStep).join("")}`;
  }

  #refusal(what: string, advice: string): Error {
    return new Error(`${what} at ${this.#place()} could not be restored; ${advice}`);
  }
}

function className(value: object): string {
  const prototype = Object.getPrototypeOf(value) as { constructor?: { name?: unknown } };
  return String(prototype.constructor?.name ?? "Object");
}

function isIndex(key: string): boolean {
  return /^\d+$/.test(key);
}

function base64(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString("base64");
}
