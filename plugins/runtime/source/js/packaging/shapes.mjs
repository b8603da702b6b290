// Lists what the running Node.js offers, so that the sandbox can refuse by name whatever it lacks.
//
// A shape has the names of an object's `functions`, the values of its `constants`, and the names of its
// `others`. Loading some modules changes the process, so this file does that as a program of its own.

import { execFileSync } from "node:child_process";
import { builtinModules, createRequire } from "node:module";
import { fileURLToPath } from "node:url";

const SELF = fileURLToPath(import.meta.url);
const CONSTANT = /^([A-Z][A-Z\d_]*|constants|codes|kMaxLength|kStringMaxLength|maxHeaderSize)$/;

function shapeOf(object, names = Object.keys(object)) {
  const shape = { functions: [], constants: {}, others: [] };
  for (const name of names.filter((one) => !one.startsWith("_") && one !== "constructor")) {
    const value = object[name];
    if (typeof value === "function") shape.functions.push(name);
    else if (CONSTANT.test(name)) shape.constants[name] = value;
    else if (value !== undefined && value !== null && value !== false) shape.others.push(name);
  }
  return shape;
}

const ofNamespace = (object) => shapeOf(object, Object.getOwnPropertyNames(object));
const ofInstance = (object) => shapeOf(object, Object.getOwnPropertyNames(Object.getPrototypeOf(object)));

function collect() {
  const require = createRequire(SELF);
  const names = builtinModules.filter((name) => !/^(_|node:)/.test(name));
  return {
    modules: Object.fromEntries(names.map((name) => [name, shapeOf(require(name))])),
    globals: { functions: ofNamespace(globalThis).functions },
    Atomics: ofNamespace(Atomics),
    Intl: ofNamespace(Intl),
    WebAssembly: ofNamespace(WebAssembly),
    performance: ofInstance(performance),
    subtle: ofInstance(crypto.subtle),
  };
}

export const nodeShapes = () => JSON.parse(execFileSync(process.execPath, ["--no-warnings", SELF], { encoding: "utf8" }));

if (process.argv[1] === SELF) process.stdout.write(JSON.stringify(collect()));
