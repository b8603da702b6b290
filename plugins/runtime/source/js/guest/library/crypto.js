// As much of `node:crypto` as the library uses. A worker gets modules/node/crypto.js.

import { sha256 } from "@noble/hashes/sha2.js";

import { Buffer } from "../../node/buffer.js";

export const webcrypto = globalThis.crypto;
export const randomUUID = () => webcrypto.randomUUID();

export function createHash(algorithm) {
  if (algorithm !== "sha256") throw new Error(`the library's stand-in for createHash lacks ${algorithm}`);

  const state = sha256.create();
  return {
    update(data) {
      state.update(Buffer.from(data));
      return this;
    },
    digest: (encoding) => Buffer.from(state.digest()).toString(encoding),
  };
}
