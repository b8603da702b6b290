// The parts of Node.js's `process` that an agent has.

import environment from "wasi:cli/environment@0.2.0";
import exit from "wasi:cli/exit@0.2.0";

const env = {};

export function loadEnvironment() {
  for (const [name, value] of environment.getEnvironment()) env[name] = value;
}

globalThis.self = globalThis;
globalThis.process = {
  env,
  exit: (code) => exit.exit({ tag: code ? "err" : "ok" }),
  nextTick: (callback, ...args) => queueMicrotask(() => callback(...args)),
};
