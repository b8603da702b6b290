// `Math.random` and `crypto`. QuickJS's generator is seeded at build time, so every instance would
// draw the same numbers from it. StarlingMonkey's traps without the `random` grant.

import random from "wasi:random/random@0.2.0";

let a, b, c, counter;

export function reseed(bytes = random.getRandomBytes(16)) {
  [a, b, c, counter] = new Int32Array(Uint8Array.from(bytes).buffer);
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

// StarlingMonkey has its own.
globalThis.crypto ??= {
  getRandomValues(array) {
    new Uint8Array(array.buffer ?? array, array.byteOffset, array.byteLength).set(random.getRandomBytes(array.byteLength));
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
