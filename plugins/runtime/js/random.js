// `Math.random` and `crypto`. The engine's own generator is seeded at build time, so every instance
// would draw the same numbers from it.

import random from "wasi:random/random@0.2.0";

import { toBytes } from "./text.js";

let a, b, c, counter;

export function reseed() {
  [a, b, c, counter] = new Int32Array(Uint8Array.from(random.getRandomBytes(16)).buffer);
}

// Doty-Humphrey's SFC32.
function next() {
  if (counter === undefined) reseed();
  const result = (a + b + counter) | 0;
  counter = (counter + 1) | 0;
  a = b ^ (b >>> 9);
  b = (c + (c << 3)) | 0;
  c = (((c << 21) | (c >>> 11)) + result) | 0;
  return result >>> 0;
}

Math.random = () => ((next() >>> 11) * 2 ** 32 + next()) / 2 ** 53;

globalThis.crypto = {
  getRandomValues(array) {
    toBytes(array).set(random.getRandomBytes(array.byteLength));
    return array;
  },

  randomUUID() {
    const bytes = random.getRandomBytes(16);
    bytes[6] = 0x40 | (bytes[6] & 0x0f);
    bytes[8] = 0x80 | (bytes[8] & 0x3f);
    const hex = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
    return hex.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  },
};
