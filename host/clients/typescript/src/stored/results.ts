/** Converts a step's result to the `value` and `types` of its entry, and back. */

import { parse } from "../json.js";
import { libraryError } from "../permanence.js";
import { describe } from "../problems.js";
import { type Schema, validated } from "../schema.js";
import { checkSize } from "../values.js";
import type { Typed } from "./companions.js";
import { pack } from "./pack.js";
import { dropsFields, restore } from "./restore.js";
import type { Shape } from "./shapes.js";

// JSON has no `undefined`. Other readers see `null`, and a replay recognises the newline.
const UNDEFINED = Buffer.from("null\n");
// The API's limit on an entry's `types`.
const TYPES_BYTES_MAX = 64 << 10;
// The `types` of an entry whose value is an object of the real `value` and its `types`.
const WRAPPED = "wrapped";

export interface Recorded {
  data: Uint8Array;
  types?: string;
}

/** Throws if the result could not be restored. */
export function encodeResult(result: unknown, schema?: Schema): Recorded {
  try {
    const recorded = result === undefined ? { data: UNDEFINED } : toRecorded(result, schema);
    checkSize(recorded.data.byteLength);
    return recorded;
  } catch (error) {
    const reason = error instanceof Error ? error.message : describe(error);
    throw libraryError(`its result cannot be stored: ${reason}`);
  }
}

export function decodeResult(step: string, { data, types }: Recorded, schema?: Schema): unknown {
  let form;
  try {
    form = UNDEFINED.equals(data) ? undefined : parse(data);
  } catch (cause) {
    throw libraryError(`the recorded result of the step "${step}" is not JSON`, { cause });
  }

  const what = `the result of the step "${step}"`;
  if (types === undefined) return schema ? validated(schema, form, what) : form;
  return restore(withShape(form, types), schema, what);
}

function toRecorded(result: unknown, schema: Schema | undefined): Recorded {
  const { json, shape, loss } = pack(result);
  if (loss && !schema) {
    throw new Error(`${loss}; return plain data, or convert it with a \`schema\``);
  }

  // Without `types`, a schema converts the JSON even at the cost of a field.
  const isPlain = shape === null && !(schema && dropsFields(schema, JSON.parse(json)));
  if (isPlain) return { data: Buffer.from(json) };

  const types = JSON.stringify(shape);
  if (Buffer.byteLength(types) <= TYPES_BYTES_MAX) return { data: Buffer.from(json), types };
  return { data: Buffer.from(`{"value":${json},"types":${types}}`), types: WRAPPED };
}

function withShape(form: unknown, types: string): Typed {
  if (types === WRAPPED) {
    const wrapper = form as { value: unknown; types: Shape };
    return { form: wrapper.value, shape: wrapper.types };
  }

  try {
    return { form, shape: JSON.parse(types) as Shape };
  } catch {
    // Another library may use a notation of its own.
    return { form, shape: null };
  }
}
