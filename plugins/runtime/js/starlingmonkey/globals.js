// Makes errors, the console and timers behave as they do in a QuickJS agent.

import { exit } from "wasi:cli/exit@0.2.0";

import { reseed } from "../random.js";
import { describeFrame } from "../stack.js";

// Top-level code runs at build time, where this engine cannot ask for random bytes.
reseed(new TextEncoder().encode("build-time seed."));

// The WIT bindings live in another realm, whose values would fail `instanceof` in the project's code.
const bindings = exit.constructor("return globalThis")();
for (const name of ["Array", "ArrayBuffer", "Error", "Uint8Array"])
  Object.setPrototypeOf(bindings[name].prototype, globalThis[name].prototype);

for (const { prototype } of [Error, bindings.Error]) {
  const engineStack = Object.getOwnPropertyDescriptor(prototype, "stack").get;
  Object.defineProperty(prototype, "stack", {
    get() {
      const frames = [...engineStack.call(this).matchAll(/^(?:async\*)?(.*)@.*bundle\.js:(\d+):(\d+)$/gm)];
      const lines = frames.map(([, name, line, column]) => describeFrame(name, Number(line), Number(column)));
      return lines.filter(Boolean).slice(0, 10).join("");
    },
  });
}

// Client libraries wrap a failed `fetch`, so only the cause says what happened.
function show(value) {
  if (!(value instanceof Error)) return value;
  const cause = value.cause instanceof Error ? `caused by ${value.cause}` : "";
  return `${value}\n${value.stack ?? ""}${cause}`.trimEnd();
}

// An object keeps its own argument, because only the engine can print it.
function format([first, ...rest]) {
  if (typeof first !== "string") return [first, ...rest];
  const next = (placeholder) => {
    if (rest.length === 0) return placeholder;
    return typeof rest[0] === "object" ? "" : String(rest.shift());
  };
  return [first.replace(/%[sdifjoO]/g, next), ...rest];
}

const { log, error } = console;
for (const [name, print] of Object.entries({ log, info: log, debug: log, warn: error, error }))
  console[name] = (...values) => (values.length > 0 ? print(...format(values.map(show))) : print());
console.assert = (holds, ...values) => void (holds || console.error("Assertion failed:", ...values));

export function crash(error) {
  console.error("Uncaught", error);
  process.exit(1);
}

let currentWork = 0;

export function beginWork() {
  currentWork++;
}

for (const name of ["setTimeout", "setInterval"]) {
  const schedule = globalThis[name];
  globalThis[name] = (callback, delay = 0, ...args) => {
    const owner = currentWork;
    return schedule(() => {
      try {
        callback(...args);
      } catch (error) {
        if (owner === currentWork) crash(error);
        else console.error("Uncaught in a timer of earlier work:", error);
      }
    }, delay);
  };
}
