/** Checks of arguments, for callers whom no compiler has checked. Each error names the argument. */

import { inspect, types } from "node:util";

import { QuorateError } from "./errors.js";

export function invalid(name: string, expected: string, value: unknown): QuorateError {
  const shown = inspect(value, { depth: 0, breakLength: Infinity, maxStringLength: 60 });
  return new QuorateError(`\`${name}\` must be ${expected}, not ${shown}`, "invalid");
}

/** A limit on a wait. It may be infinite, and a negative one has passed already. */
export function timeLimit(name: string, value: unknown): number | undefined {
  if (value === undefined || value === null) return undefined;
  if (typeof value === "number" && !Number.isNaN(value)) return Math.max(value, 0);
  throw invalid(name, "a number of milliseconds", value);
}

/** A duration for the API, which takes whole milliseconds. */
export function duration(name: string, value: unknown): number | undefined {
  if (value === undefined || value === null) return undefined;
  if (typeof value === "number" && value >= 0 && value < Infinity) return Math.ceil(value);
  throw invalid(name, "a finite number of milliseconds that is not negative", value);
}

/** A point in time for the API. A number is refused, because it could also be a duration. */
export function instant(name: string, value: unknown): string | undefined {
  if (value === undefined || value === null) return undefined;
  // The types of date libraries have this method too.
  const date = value as Partial<Date>;
  const isInvalid = types.isDate(value) && Number.isNaN(value.getTime());
  if (typeof date.toISOString === "function" && !isInvalid) return date.toISOString();
  throw invalid(name, "a valid Date, such as `new Date(Date.now() + 60_000)`", value);
}

/** Refuses the options that remain after a method has taken its own. */
export function noOtherOptions(method: string, others: object): void {
  const [name] = Object.keys(others);
  if (name) throw new QuorateError(`\`${method}\` has no option \`${name}\``, "invalid");
}
