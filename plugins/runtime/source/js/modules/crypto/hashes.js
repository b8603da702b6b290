// Hashes, HMAC and the derivation of keys.

import { Transform } from "node:stream";

import { blake2b, blake2s } from "@noble/hashes/blake2.js";
import { hkdf as nobleHkdf } from "@noble/hashes/hkdf.js";
import { hmac } from "@noble/hashes/hmac.js";
import { md5, ripemd160, sha1 } from "@noble/hashes/legacy.js";
import { pbkdf2 as noblePbkdf2 } from "@noble/hashes/pbkdf2.js";
import { scrypt as nobleScrypt } from "@noble/hashes/scrypt.js";
import { sha224, sha256, sha384, sha512, sha512_224, sha512_256 } from "@noble/hashes/sha2.js";
import { sha3_224, sha3_256, sha3_384, sha3_512 } from "@noble/hashes/sha3.js";
import { subtle } from "engine";

import { checkInteger, invalidType, refusal, withCode } from "../../guest/errors.js";
import { encoded, toArrayBuffer, toBytes, withCallback } from "./bytes.js";
import { secretOf } from "./keys.js";

const INT32_MAX = 2 ** 31 - 1;
// After this many rounds of PBKDF2, other jobs get their turn.
const ROUNDS_PER_TURN = 2048;
const HASHES = {
  ...{ md5, ripemd160, sha1, sha224, sha256, sha384, sha512, blake2b512: blake2b, blake2s256: blake2s },
  ...{ "sha512-224": sha512_224, "sha512-256": sha512_256 },
  ...{ "sha3-224": sha3_224, "sha3-256": sha3_256, "sha3-384": sha3_384, "sha3-512": sha3_512 },
};

export const getHashes = () => Object.keys(HASHES).sort();

/** The name of a hash in `HASHES`, for any of its spellings, such as `RSA-SHA256` and `SHA-256`. */
export function hashName(given) {
  if (typeof given !== "string") throw invalidType("algorithm", "of type string");

  const name = given.toLowerCase().replace(/^rsa-|withrsaencryption$/, "").replace(/^sha2?-/, "sha").replace("/", "-");
  if (!Object.hasOwn(HASHES, name)) throw refusal(`the hash ${given}`, `use one of ${getHashes().join(", ")}`);
  return name;
}

export const hashOf = (name) => HASHES[hashName(name)];

class Digester extends Transform {
  constructor(state) {
    super();
    Object.defineProperty(this, "_state", { value: state, writable: true });
  }

  _open() {
    if (!this._state) throw withCode("ERR_CRYPTO_HASH_FINALIZED", new Error("Digest already called"));
    return this._state;
  }

  update(data, encoding) {
    this._open().update(toBytes(data, encoding));
    return this;
  }

  digest(encoding) {
    const bytes = this._open().digest();
    this._state = undefined;
    return encoded(bytes, encoding);
  }

  _transform(chunk, encoding, done) {
    this.update(chunk);
    done();
  }

  _flush(done) {
    done(null, this._state?.clone().digest());
  }
}

export class Hash extends Digester {
  copy() {
    return new Hash(this._open().clone());
  }
}

export class Hmac extends Digester {}

export const createHash = (name) => new Hash(hashOf(name).create());
export const createHmac = (name, key, options) => new Hmac(hmac.create(hashOf(name), secretOf(key, options?.encoding)));
export const hash = (name, data, encoding = "hex") => encoded(hashOf(name)(toBytes(data)), encoding);

export function pbkdf2Sync(password, salt, rounds, length, name) {
  checkInteger("iterations", rounds, 1, INT32_MAX);
  checkInteger("keylen", length, 0, INT32_MAX);
  return Buffer.from(length === 0 ? [] : noblePbkdf2(hashOf(name), toBytes(password), toBytes(salt), { c: rounds, dkLen: length }));
}

// RFC 8018, section 5.2. The engine's HMAC is many times faster than any in JavaScript, but is asynchronous.
async function pbkdf2Natively(password, salt, rounds, length, name) {
  const [, bits] = /^sha(1|256|384|512)$/.exec(hashName(name)) ?? [];
  if (!bits || toBytes(password).length === 0) return pbkdf2Sync(password, salt, rounds, length, name);

  checkInteger("iterations", rounds, 1, INT32_MAX);
  checkInteger("keylen", length, 0, INT32_MAX);
  const key = await subtle.importKey("raw", toBytes(password), { name: "HMAC", hash: `SHA-${bits}` }, false, ["sign"]);
  const size = hashOf(name).outputLen;
  const blocks = [];

  while (blocks.length * size < length) {
    const sum = new Int32Array(size / 4);
    let link = Buffer.concat([toBytes(salt), Buffer.alloc(4)]);
    link.writeUInt32BE(blocks.length + 1, link.length - 4);

    for (let round = 1; round <= rounds; round++) {
      link = new Int32Array(await subtle.sign("HMAC", key, link));
      for (let at = 0; at < sum.length; at++) sum[at] ^= link[at];
      if (round % ROUNDS_PER_TURN === 0) await new Promise(setImmediate);
    }
    blocks.push(new Uint8Array(sum.buffer));
  }
  return Buffer.concat(blocks, length);
}

export function hkdfSync(name, key, salt, info, length) {
  return toArrayBuffer(nobleHkdf(hashOf(name), secretOf(key), toBytes(salt), toBytes(info), length));
}

export function scryptSync(password, salt, length, options = {}) {
  const { cost = 16384, blockSize = 8, parallelization = 1, maxmem = 32 << 20 } = options;
  const { N = cost, r = blockSize, p = parallelization } = options;
  const isValid = N > 1 && (N & (N - 1)) === 0 && 128 * r * (N + p + 2) <= maxmem;
  if (!isValid) throw withCode("ERR_CRYPTO_INVALID_SCRYPT_PARAMS", new RangeError("Invalid scrypt params"));
  return Buffer.from(nobleScrypt(toBytes(password), toBytes(salt), { N, r, p, dkLen: length }));
}

export const hkdf = withCallback(hkdfSync);
export const pbkdf2 = withCallback(pbkdf2Natively);
export const scrypt = withCallback(scryptSync);
