import { equalBytes } from "@noble/ciphers/utils.js";

import { checkInteger, invalidType, withCode } from "../../guest/errors.js";
import { toBytes, withCallback } from "../crypto/bytes.js";

export { createCipheriv, createDecipheriv, getCiphers } from "../crypto/ciphers.js";
export { createHash, createHmac, getHashes, Hash, hash, hkdf, hkdfSync, Hmac } from "../crypto/hashes.js";
export { pbkdf2, pbkdf2Sync, scrypt, scryptSync } from "../crypto/hashes.js";
export { createPrivateKey, createPublicKey, createSecretKey, KeyObject } from "../crypto/keys.js";
export { generateKey, generateKeyPair, generateKeyPairSync, generateKeySync } from "../crypto/keys.js";
export { createSign, createVerify, diffieHellman, privateDecrypt, publicEncrypt, Sign, sign, Verify, verify } from "../crypto/signatures.js";

// The limit of one call to `getRandomValues`.
const RANDOM_BYTES_MAX = 65_536;
const RANDOM_RANGE_MAX = 2 ** 48;

export const webcrypto = globalThis.crypto;
export const { subtle } = webcrypto;
export const getFips = () => 0;
export const randomUUID = () => webcrypto.randomUUID();
export const getRandomValues = (array) => webcrypto.getRandomValues(array);

export function randomFillSync(target, offset = 0, size = undefined) {
  const unit = target.BYTES_PER_ELEMENT ?? 1;
  const whole = toBytes(target);
  const start = checkInteger("offset", offset * unit, 0, whole.length);
  const length = size === undefined ? whole.length - start : checkInteger("size", size * unit, 0, whole.length - start);

  const bytes = whole.subarray(start, start + length);
  for (let at = 0; at < length; at += RANDOM_BYTES_MAX) getRandomValues(bytes.subarray(at, at + RANDOM_BYTES_MAX));
  return target;
}

export const randomFill = withCallback(randomFillSync);

export function randomBytes(size, callback) {
  const bytes = Buffer.alloc(checkInteger("size", size, 0, 2 ** 31 - 1));
  return callback ? randomFill(bytes, callback) : randomFillSync(bytes);
}

export function randomInt(...args) {
  if (typeof args.at(-1) === "function") return withCallback(randomInt)(...args);

  const [min, max] = args.length > 1 ? args : [0, args[0]];
  checkInteger("min", min, Number.MIN_SAFE_INTEGER, Number.MAX_SAFE_INTEGER);
  const range = checkInteger("max", max, min + 1, min + RANDOM_RANGE_MAX - 1) - min;

  // The numbers in the last, incomplete range would favour the low results.
  for (;;) {
    const drawn = randomBytes(6).readUIntBE(0, 6);
    if (drawn < RANDOM_RANGE_MAX - (RANDOM_RANGE_MAX % range)) return min + (drawn % range);
  }
}

export function timingSafeEqual(...pair) {
  if (pair.some((one) => typeof one === "string")) throw invalidType("buf1", "an instance of ArrayBuffer, Buffer, TypedArray, or DataView");

  const [one, other] = pair.map((bytes) => toBytes(bytes));
  if (one.length !== other.length) throw withCode("ERR_CRYPTO_TIMING_SAFE_EQUAL_LENGTH", new RangeError("Input buffers must have the same byte length"));
  return equalBytes(one, other);
}
