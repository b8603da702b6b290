/** Checks of arguments, for callers whom no compiler has checked. Each error names the argument. */

import { inspect, types } from "node:util";

import { parseDuration } from "./durations.js";
import { QuorateError } from "./errors.js";

const MILLISECONDS = "a number of milliseconds";

function show(value: unknown): string {
  return inspect(value, { depth: 0, breakLength: Infinity, maxStringLength: 60 });
}

export function invalid(name: string, expected: string, value: unknown): QuorateError {
  return new QuorateError(`\`${name}\` must be ${expected}, not ${show(value)}`, "invalid");
}

/** Converts a duration that is spelled as on the command line, such as `"1h30m"`. */
function numeric(value: unknown): unknown {
  return typeof value === "string" ? (parseDuration(value) ?? value) : value;
}

/** A limit on a wait. It may be infinite, and a negative one has passed already. */
export function timeLimit(name: string, value: unknown): number | undefined {
  if (value === undefined || value === null) return undefined;
  const ms = numeric(value);
  if (typeof ms === "number" && !Number.isNaN(ms)) return Math.max(ms, 0);
  throw invalid(name, MILLISECONDS, value);
}

/** A duration for the API, which takes whole milliseconds. */
export function duration(name: string, value: unknown): number | undefined {
  if (value === undefined || value === null) return undefined;
  const ms = numeric(value);
  if (typeof ms === "number" && ms >= 0 && ms < Infinity) return Math.ceil(ms);
  throw invalid(name, "a finite number of milliseconds that is not negative", value);
}

/** An optional number of items. */
export function checkCount(name: string, value: unknown): void {
  if (value === undefined || (Number.isSafeInteger(value) && (value as number) >= 0)) return;
  throw invalid(name, "a whole number that is not negative", value);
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

/** False for an array, a `Map` and the like, whose contents are not their properties. */
export function isPlainObject(value: unknown): value is Record<string, unknown> {
  return Object.prototype.toString.call(value) === "[object Object]";
}

/** Refuses the options that remain after a method has taken its own. */
export function noOtherOptions(method: string, others: object): void {
  const [name] = Object.keys(others);
  if (name) throw new QuorateError(`\`${method}\` has no option \`${name}\``, "invalid");
}

/** Without this check, a message with no session's name would become a plain task. */
export function checkSession(capability: unknown, session: unknown): void {
  for (const [argument, value] of Object.entries({ capability, session })) {
    if (typeof value !== "string" || !value) throw invalid(argument, "a name", value);
  }
}
