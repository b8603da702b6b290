// `console`, on standard output and standard error.

import stderr from "wasi:cli/stderr@0.2.0";
import stdout from "wasi:cli/stdout@0.2.0";

import { encode } from "./text.js";

// WASI's limit for one blocking write.
const WRITE_BYTES_MAX = 4096;

function toJson(key, value) {
  if (value instanceof Map || value instanceof Set) return [...value];
  return typeof value === "bigint" || value instanceof Error ? String(value) : value;
}

export function show(value) {
  if (value instanceof Error) return `${value}\n${value.stack ?? ""}`.trimEnd();
  if (typeof value !== "object") return String(value);
  try {
    return JSON.stringify(value, toJson);
  } catch {
    return "[circular object]";
  }
}

function format(values) {
  if (typeof values[0] !== "string") return values.map(show).join(" ");
  const next = (placeholder) => (values.length > 0 ? show(values.shift()) : placeholder);
  return [values.shift().replace(/%[sdifjoO]/g, next), ...values.map(show)].join(" ");
}

// Each line opens the stream, because a handle from build time is invalid at run time.
function print(stream, values) {
  const bytes = encode(`${format(values)}\n`);
  for (let at = 0; at < bytes.length; at += WRITE_BYTES_MAX)
    stream.blockingWriteAndFlush(bytes.slice(at, at + WRITE_BYTES_MAX));
  stream[Symbol.dispose]();
}

const log = (...values) => print(stdout.getStdout(), values);
const error = (...values) => print(stderr.getStderr(), values);

const started = new Map();

globalThis.console = {
  ...Object.fromEntries(["log", "info", "debug", "dir", "table", "group"].map((name) => [name, log])),
  ...Object.fromEntries(["error", "warn", "trace"].map((name) => [name, error])),
  groupEnd() {},
  assert: (holds, ...values) => void (holds || error("Assertion failed:", ...values)),
  time: (label = "default") => void started.set(label, Date.now()),
  timeEnd(label = "default") {
    log(`${label}: ${Date.now() - started.get(label)} ms`);
    started.delete(label);
  },
};
