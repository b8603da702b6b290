// Gives errors the stack traces of Node.js, with the files and lines of the user's source.

import { describeFrame } from "../target/runtime/stack.js";
import { engineStack } from "../target/runtime/starlingmonkey/globals.js";
import { originIn, TABLES } from "./lines.js";
import { readFile } from "./sandbox.js";

const FRAME = /^(?:[^*\n]*\*)?(.*)@(.*):(\d+):(\d+)$/gm;

// Most instances never need a table.
const tables = {};

function placeOf(script, line, column) {
  if (Object.hasOwn(TABLES, script)) return originIn((tables[script] ??= JSON.parse(readFile(TABLES[script]))), line, column);

  const inLibrary = script.endsWith("bundle.js") && /\(library\/(.*):(\d+)\)/.exec(describeFrame("", line, column));
  return inLibrary && { file: `/$quorate/${inLibrary[1]}`, line: Number(inLibrary[2]) };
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
  return !name || name === "$script" || name.includes('"') ? "<anonymous>" : name;
}

// What `Error.prepareStackTrace` gets for each frame.
function callSite(name, { file, line }) {
  const nothing = () => undefined;
  const no = () => false;
  return {
    getFileName: () => file,
    getScriptNameOrSourceURL: () => file,
    getLineNumber: () => line,
    getColumnNumber: () => null,
    getFunctionName: () => (name === "<anonymous>" ? null : name),
    getMethodName: () => null,
    getTypeName: () => null,
    getThis: nothing,
    getFunction: nothing,
    getEvalOrigin: nothing,
    isEval: no,
    isNative: no,
    isToplevel: no,
    isConstructor: no,
    isAsync: no,
    toString: () => `${name} (${file}:${line})`,
  };
}

function describe(error, raw, skipped) {
  const frames = [...raw.matchAll(FRAME)];
  const sites = [];
  for (let at = skipped; at < frames.length && sites.length < Error.stackTraceLimit; at++) {
    const [, path, script, line, column] = frames[at];
    // Until its first `await`, a compiled `async` function has a second frame, which calls the helper.
    if (/^__async\d*$/.test(path)) at++;

    const place = placeOf(script, Number(line), Number(column));
    if (place) sites.push(callSite(nameOf(path), place));
  }

  if (Error.prepareStackTrace) return Error.prepareStackTrace(error, sites);
  return [Error.prototype.toString.call(error), ...sites].join("\n    at ");
}

// The runtime has set these for QuickJS.
Error.stackTraceLimit = 10;
Error.prepareStackTrace = undefined;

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
