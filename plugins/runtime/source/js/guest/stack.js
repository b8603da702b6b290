// Gives errors the stack traces of Node.js, with the files and lines of the user's source.

import { describeFrame } from "../target/runtime/stack.js";
import { engineStack } from "../target/runtime/starlingmonkey/globals.js";
import { readFile } from "./sandbox.js";

const FRAME = /^(?:[^*\n]*\*)?(.*)@(.*):(\d+):(\d+)$/gm;
const FRAMES_MAX = 10;

// packaging/lines.mjs describes the table. Most instances never need it.
let table;

function originOf(line, column) {
  table ??= JSON.parse(readFile("worker.lines"));
  const parts = (table.lines[line - 1] ?? "").split(" ").map((part) => part.split(","));
  const [, file, origin] = parts.findLast(([start]) => start < column) ?? [];
  return file && `${table.files[file]}:${origin}`;
}

function placeOf(script, line, column) {
  if (script === "worker.js") return originOf(line, column);

  const inLibrary = script.endsWith("bundle.js") && /\(library\/(.*)\)/.exec(describeFrame("", line, column));
  return inLibrary && `/$quorate/${inLibrary[1]}`;
}

// Unlike V8, the engine shows the constructor of each subclass of `Error`.
function constructorCount(error) {
  let count = 0;
  for (let Class = error.constructor; typeof Class === "function"; Class = Object.getPrototypeOf(Class)) {
    if (Function.prototype.toString.call(Class).includes("[native code]")) break;
    count++;
  }
  return count;
}

// The engine names an anonymous function after those around it, as in `outer/inner/<`. The outermost
// is the bundle's own.
function nameOf(path) {
  const name = path.split("/").findLast((part) => /[^<]/.test(part))?.replace(/<$/, "");
  return !name || name === "$start" ? "<anonymous>" : name;
}

function describe(error, raw, skipped) {
  const frames = [...raw.matchAll(FRAME)];
  const lines = [Error.prototype.toString.call(error)];
  for (let at = skipped; at < frames.length && lines.length <= FRAMES_MAX; at++) {
    const [, path, script, line, column] = frames[at];
    // Until its first `await`, a compiled `async` function has a second frame, which calls the helper.
    if (/^__async\d*$/.test(path)) at++;

    const place = placeOf(script, Number(line), Number(column));
    if (place) lines.push(`    at ${nameOf(path)} (${place})`);
  }
  return lines.join("\n");
}

const setStack = (error, value) => Object.defineProperty(error, "stack", { value, writable: true, configurable: true });

Object.defineProperty(Error.prototype, "stack", {
  get() {
    return describe(this, engineStack.call(this), constructorCount(this));
  },
  set(value) {
    setStack(this, value);
  },
});

Error.captureStackTrace = (target) => {
  // An error already has the stack of its creation, which is nearly always the same.
  if (target instanceof Error && engineStack.call(target)) return;

  const here = new Error();
  Object.defineProperty(target, "stack", {
    get: () => describe(target, engineStack.call(here), 0),
    set(value) {
      setStack(target, value);
    },
    configurable: true,
  });
};

// Code that is written for V8 knows a stack overflow as a `RangeError`.
Object.setPrototypeOf(globalThis.InternalError.prototype, RangeError.prototype).name = "RangeError";
