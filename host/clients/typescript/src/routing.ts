/** Checks the inputs of routing policies: labels, weights, keys and costs. */

import { invalid, isPlainObject } from "./checks.js";
import { QuorateError } from "./errors.js";
import type { CallOptions, SubmitOptions, WorkerOptions } from "./options.js";

// The API's limits.
const LABELS_MAX = 32;
const LABEL_NAME = /^[A-Za-z0-9._/-]{1,63}$/;
const LABEL_VALUE_BYTES_MAX = 1024;
const WEIGHT_MAX = 1_000_000;
const COST_MAX = 2 ** 32 - 1;

// Control characters, and the lone surrogates that UTF-8 cannot encode.
const UNPRINTABLE = /[\p{Cc}\p{Cs}]/u;

/** The routing fields of a registration. */
export interface Profile {
  labels?: Record<string, string>;
  weight?: number;
}

export function profileOf(options: WorkerOptions): Profile {
  const labels = labelPairs(options.labels);
  for (const [name, value] of labels) {
    if (!LABEL_NAME.test(name)) {
      throw invalid("labels", "named with 1 to 63 letters, digits, `.`, `_`, `/` and `-`", name);
    }
    if (UNPRINTABLE.test(value) || Buffer.byteLength(value) > LABEL_VALUE_BYTES_MAX) {
      const expected = `at most ${LABEL_VALUE_BYTES_MAX} bytes, without control characters`;
      throw invalid(`labels.${name}`, expected, value);
    }
  }

  return {
    labels: labels.length > 0 ? Object.fromEntries(labels) : undefined,
    weight: wholeNumber("weight", options.weight, WEIGHT_MAX),
  };
}

/** The routing fields of a task. */
export function workFields(settings: Pick<SubmitOptions, "routingKey" | "cost">): {
  routing_key?: string;
  cost?: number;
} {
  const key = settings.routingKey ?? undefined;
  if (key !== undefined && (typeof key !== "string" || key === "")) {
    throw invalid("routingKey", "a string that is not empty", key);
  }

  return { routing_key: key, cost: wholeNumber("cost", settings.cost, COST_MAX) };
}

/** The query parameters that route a call. */
export function callQuery(settings: CallOptions): { key?: string; cost?: number; label: string[] } {
  const { routing_key: routingKey, cost } = workFields(settings);
  const key = settings.key ?? routingKey;
  if (routingKey !== undefined && key !== routingKey) {
    throw new QuorateError("`key` and `routingKey` are the same option; pass one", "invalid");
  }

  const label = labelPairs(settings.labels).map(([name, value]) => {
    // The node splits each parameter at its first `=`.
    if (name === "" || name.includes("=")) {
      throw invalid("labels", "named with at least one character and no `=`", name);
    }
    return `${name}=${value}`;
  });
  return { key, cost, label };
}

/** Leaves out a label whose value is `undefined`, as JSON does with those of a task. */
function labelPairs(labels: unknown): [string, string][] {
  if (labels === undefined || labels === null) return [];
  if (!isPlainObject(labels)) throw invalid("labels", "an object of strings", labels);

  const pairs = Object.entries(labels).filter(([, value]) => value !== undefined);
  if (pairs.length > LABELS_MAX) {
    const message = `too many labels: ${pairs.length}; the limit is ${LABELS_MAX}`;
    throw new QuorateError(message, "invalid");
  }
  return pairs.map(([name, value]) => {
    if (typeof value !== "string") throw invalid(`labels.${name}`, "a string", value);
    return [name, value];
  });
}

function wholeNumber(name: string, value: unknown, max: number): number | undefined {
  if (value === undefined || value === null) return undefined;
  if (typeof value === "number" && Number.isInteger(value) && value >= 0 && value <= max) {
    return value;
  }
  throw invalid(name, `a whole number from 0 to ${max}`, value);
}
