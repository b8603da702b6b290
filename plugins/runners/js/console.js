// A console that formats as that of Node.js does.

import { format, inspect } from "node-inspect-extracted";

const PRINTERS = ["log", "info", "debug", "warn", "error", "trace", "table", "group"];

// The library is slow in this engine, and most lines need none of it.
const isPlain = (value) => (typeof value === "string" ? !value.includes("%") : Number.isFinite(value) && value !== 0);

export function consoleOn(write) {
  const log = (...values) => write(`${values.every(isPlain) ? values.join(" ") : format(...values)}\n`);

  return {
    ...Object.fromEntries(PRINTERS.map((name) => [name, log])),
    dir: (value, options) => log("%s", inspect(value, options)),
    assert: (holds, ...values) => void (holds || log("Assertion failed" + (values.length > 0 ? ":" : ""), ...values)),
    groupEnd() {},
  };
}
