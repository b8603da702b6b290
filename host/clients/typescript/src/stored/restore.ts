/** Gives a stored value back to the program, through its schema if it has one. */

import { isDeepStrictEqual } from "node:util";

import { libraryError } from "../permanence.js";
import { type Schema, validated } from "../schema.js";
import type { Typed } from "./companions.js";
import { put } from "./shapes.js";
import { Unpacker } from "./unpack.js";

type Fields = Record<string, unknown>;

/** `what` names the value in errors. */
export function restore({ form, shape }: Typed, schema: Schema | undefined, what: string): unknown {
  const unpacker = new Unpacker();
  const value = unpacker.unpack(form, shape);
  if (!schema) {
    if (unpacker.lost === undefined) return value;
    throw libraryError(
      `${what} had an instance of ${unpacker.lost}, whose methods were not stored; ` +
        "read it with a `schema`, or store plain data",
    );
  }

  try {
    return keepingFields(schema, value, what);
  } catch (error) {
    if (shape === null) throw error;
    // The schema may describe the JSON, as one does that parses a date from a string.
    try {
      return keepingFields(schema, form, what);
    } catch {
      throw error;
    }
  }
}

/** Whether the schema accepts the value, but would leave out a field that it does not know. */
export function dropsFields(schema: Schema, value: unknown): boolean {
  try {
    return hasIgnored(schema, value, validated(schema, value, ""));
  } catch {
    return false;
  }
}

/** Converts a value, and keeps the fields that the schema does not know. */
function keepingFields(schema: Schema, value: unknown, what: string): unknown {
  const converted = validated(schema, value, what);
  return hasIgnored(schema, value, converted) ? withAllFields(value, converted) : converted;
}

function hasIgnored(schema: Schema, value: unknown, converted: unknown): boolean {
  if (!lacksFields(value, converted)) return false;

  // A transform may have read the fields, and renamed or combined them.
  try {
    return isDeepStrictEqual(validated(schema, keptFields(value, converted), ""), converted);
  } catch {
    return false;
  }
}

function lacksFields(value: unknown, converted: unknown): boolean {
  if (!areAlike(value, converted)) return false;
  const fields = converted as Fields;
  return Object.keys(value).some(
    (key) => !Object.hasOwn(fields, key) || lacksFields(value[key], fields[key]),
  );
}

/** Returns `value` without the fields that `converted` lacks. */
function keptFields(value: unknown, converted: unknown): unknown {
  if (!areAlike(value, converted)) return value;
  const fields = converted as Fields;
  if (Array.isArray(value)) return value.map((item, index) => keptFields(item, fields[index]));

  const keys = Object.keys(value).filter((key) => Object.hasOwn(fields, key));
  return Object.fromEntries(keys.map((key) => [key, keptFields(value[key], fields[key])]));
}

/** Returns `converted` with the fields that only `value` has. */
function withAllFields(value: unknown, converted: unknown): unknown {
  if (!areAlike(value, converted)) return converted;
  if (Array.isArray(converted)) return converted.map((item, at) => withAllFields(value[at], item));

  const all = { ...value };
  for (const [key, item] of Object.entries(converted as Fields)) {
    put(all, key, Object.hasOwn(value, key) ? withAllFields(value[key], item) : item);
  }
  return all;
}

/** Whether these are two plain objects, or two arrays of one length. */
function areAlike(one: unknown, other: unknown): one is Fields {
  if (one === other) return false;
  if (Array.isArray(one)) return Array.isArray(other) && one.length === other.length;
  return isPlain(one) && isPlain(other);
}

function isPlain(value: unknown): boolean {
  return typeof value === "object" && !!value && Object.getPrototypeOf(value) === Object.prototype;
}
