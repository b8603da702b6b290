import os from "node:os";
import importedProcess from "node:process";

import { keyAtImport } from "../observe.js";

export function variables({ see, key }) {
  see(() => [keyAtImport === key, key.length, process.env.GREETING, process.env.MISSING]);
  see(() => [importedProcess.env === process.env, "TZ" in process.env, { ...process.env }.TZ]);
  see(() => {
    process.env.ADDED = 3;
    return process.env.ADDED;
  });
}

export function processAndSystem({ see }) {
  see(() => [typeof process.cwd(), typeof process.platform, Array.isArray(process.argv)]);
  see(() => [typeof process.hrtime.bigint(), process.hrtime().length, process.uptime() >= 0]);
  see(() => [typeof process.on, typeof process.stdout.write, typeof process.emitWarning]);
  see(() => [os.EOL, os.endianness(), typeof os.tmpdir(), globalThis.global === globalThis]);
}

export function sourceText({ see }) {
  // A bundler that rewrites source as text would change these.
  see(() => ["import.meta.url", "process.env.NODE_ENV", `require("node:fs") and __dirname`]);
  see(() => import.meta.url.startsWith("file:///"));
  see(() => [class Order {}.name, function settle() {}.name, new Function("a", "return a + 1")(1)]);
}
