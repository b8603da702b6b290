// The globals that the engine lacks altogether. Packages in the snapshot look at them as they load.

import { define } from "./define.js";
import { refusal } from "./errors.js";
import { complete } from "./shapes.js";

/* global NODE_SHAPES */
export const shapes = NODE_SHAPES;

// With one thread, a shared buffer is an ordinary one, and every operation is atomic.
class SharedBuffer extends ArrayBuffer {
  #isShared = true;

  // Packages recognise a shared buffer by whether these getters throw.
  get byteLength() {
    return this.#isShared && super.byteLength;
  }

  get growable() {
    return this.#isShared && this.resizable;
  }
}
define(SharedBuffer, { name: "SharedArrayBuffer" });
define(SharedBuffer.prototype, { [Symbol.toStringTag]: "SharedArrayBuffer" });

const updating = (compute) => (array, index, ...operands) => {
  if (!(index in array)) throw new RangeError("Invalid atomic access index");

  const old = array[index];
  array[index] = compute(old, ...operands);
  return old;
};

const exchange = updating((old, value) => value);
const atomics = {
  add: updating((old, value) => old + value),
  compareExchange: updating((old, expected, value) => (old === expected ? value : old)),
  exchange,
  load: updating((old) => old),
  notify: () => 0,
  store(array, index, value) {
    exchange(array, index, value);
    return value;
  },
  sub: updating((old, value) => old - value),
};

async function refuse() {
  throw refusal("WebAssembly");
}

define(globalThis, {
  Atomics: complete(atomics, shapes.Atomics, (name) => `Atomics.${name}`),
  SharedArrayBuffer: SharedBuffer,
  WebAssembly: complete({ compile: refuse, instantiate: refuse }, shapes.WebAssembly, () => "WebAssembly"),
});
