import { BLOCK_BYTES, sha256 } from "../guest/sha256.js";
import { Buffer } from "./buffer.js";

// The limit of one call to `getRandomValues`.
const RANDOM_BYTES_MAX = 65_536;

export const webcrypto = globalThis.crypto;
export const { subtle } = webcrypto;
export const randomUUID = () => webcrypto.randomUUID();
export const getRandomValues = (array) => webcrypto.getRandomValues(array);

export function randomBytes(size) {
  const bytes = Buffer.alloc(size);
  for (let at = 0; at < size; at += RANDOM_BYTES_MAX) getRandomValues(bytes.subarray(at, at + RANDOM_BYTES_MAX));
  return bytes;
}

const toBytes = (data, encoding) =>
  ArrayBuffer.isView(data) ? Buffer.from(new Uint8Array(data.buffer, data.byteOffset, data.byteLength)) : Buffer.from(data, encoding);
const hashOf = (parts) => Buffer.from(sha256(Buffer.concat(parts)));

function hasher(algorithm, finish) {
  if (!/^sha-?256$/i.test(algorithm)) throw new Error(`the sandbox's node:crypto lacks ${algorithm}; use crypto.subtle`);

  const parts = [];
  return {
    update(data, encoding) {
      parts.push(toBytes(data, encoding));
      return this;
    },
    digest: (encoding) => (encoding ? finish(parts).toString(encoding) : finish(parts)),
  };
}

export const createHash = (algorithm) => hasher(algorithm, hashOf);

// RFC 2104.
export function createHmac(algorithm, secret) {
  const given = toBytes(secret);
  const key = Buffer.concat([given.length > BLOCK_BYTES ? hashOf([given]) : given], BLOCK_BYTES);
  const padded = (mask) => key.map((byte) => byte ^ mask);
  return hasher(algorithm, (parts) => hashOf([padded(0x5c), hashOf([padded(0x36), ...parts])]));
}

export function timingSafeEqual(one, other) {
  if (one.length !== other.length) throw new RangeError("the buffers must have the same length");
  return one.reduce((difference, byte, at) => difference | (byte ^ other[at]), 0) === 0;
}
