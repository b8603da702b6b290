/** Describes a thrown value in one line of limited size. */

import { inspect, types } from "node:util";

import { describe } from "./problems.js";

/** The API's limit on the reason of a failure. */
export const REASON_BYTES_MAX = 4_096;

/** `Type: message`, on one line. */
export function summaryOf(thrown: unknown, bytesMax = REASON_BYTES_MAX): string {
  return clip(summarize(thrown), bytesMax);
}

/** Cuts text between characters, and replaces unpaired surrogates, which the API would reject. */
export function clip(text: string, bytesMax: number): string {
  const start = Buffer.from(text.slice(0, bytesMax)).subarray(0, bytesMax);
  return new TextDecoder("utf-8", { ignoreBOM: true }).decode(start, { stream: true });
}

export function isError(value: unknown): value is Error {
  return types.isNativeError(value) || value instanceof Error;
}

function summarize(thrown: unknown): string {
  let text;
  try {
    if (isError(thrown)) {
      // A subclass inherits the name `Error` unless it sets its own.
      const type = (thrown.name === "Error" && thrown.constructor.name) || thrown.name;
      text = thrown.message ? `${type}: ${thrown.message}` : String(type);
    } else {
      text = `${typeof thrown}: ${typeof thrown === "string" ? thrown : inspect(thrown)}`;
    }
  } catch {
    text = `${typeof thrown}: ${describe(thrown)}`;
  }
  const lines = text.slice(0, REASON_BYTES_MAX).split(/[\r\n]+/);
  return lines.map((line) => line.trim()).join(" ");
}
