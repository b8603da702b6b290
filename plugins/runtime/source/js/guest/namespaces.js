// The namespaces that the engine lacks altogether. Packages in the snapshot look at them as they load.

import { define } from "./define.js";
import { refusal } from "./errors.js";
import { complete } from "./shapes.js";

/* global NODE_SHAPES */
export const shapes = NODE_SHAPES;

async function refuse() {
  throw refusal("WebAssembly");
}

define(globalThis, {
  Atomics: complete({}, shapes.Atomics, (name) => `Atomics.${name}`),
  WebAssembly: complete({ compile: refuse, instantiate: refuse }, shapes.WebAssembly, () => "WebAssembly"),
});
