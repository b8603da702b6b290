// Makes errors, the console, timers and abort signals behave as they do in a QuickJS agent.

import { exit } from "wasi:cli/exit@0.2.0";

import { reseed } from "../random.js";
import { describeFrame } from "../stack.js";
import { after, cancel } from "./event-loop.js";

// Top-level code runs at build time, where this engine cannot ask for random bytes.
reseed(new TextEncoder().encode("build-time seed."));

// The WIT bindings live in another realm, whose values would fail `instanceof` in the project's code.
export const bindings = exit.constructor("return globalThis")();
for (const name of ["Array", "ArrayBuffer", "Error", "Uint8Array"])
  Object.setPrototypeOf(bindings[name].prototype, globalThis[name].prototype);

export const engineStack = Object.getOwnPropertyDescriptor(Error.prototype, "stack").get;

for (const { prototype } of [Error, bindings.Error]) {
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
  const frames = String(value.stack).match(/^ {4}at .*/gm) ?? [];
  return [value, ...frames, cause].join("\n").trimEnd();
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

const timers = new Map();
let lastTimer = 0;

function addTimer(callback, delay, args, repeats) {
  const id = ++lastTimer;
  const owner = currentWork;
  const start = () => timers.set(id, after(Math.max(Number(delay) || 0, 0), fire));
  function fire() {
    if (repeats) start();
    else timers.delete(id);

    try {
      callback(...args);
    } catch (error) {
      if (owner === currentWork) crash(error);
      else console.error("Uncaught in a timer of earlier work:", error);
    }
  }

  start();
  return id;
}

function clearTimer(id) {
  if (timers.has(id)) cancel(timers.get(id));
  timers.delete(id);
}

Object.assign(globalThis, {
  setTimeout: (callback, delay, ...args) => addTimer(callback, delay, args, false),
  setInterval: (callback, delay, ...args) => addTimer(callback, delay, args, true),
  clearTimeout: clearTimer,
  clearInterval: clearTimer,
});

AbortSignal.timeout = (ms) => {
  const controller = new AbortController();
  after(ms, () => controller.abort(new DOMException("the operation timed out", "TimeoutError")));
  return controller.signal;
};

// The engine's method sets the exception but reports success, which later ends the instance.
AbortSignal.prototype.throwIfAborted = function () {
  if (this.aborted) throw this.reason;
};
