// `createCipheriv` and `createDecipheriv`. @noble/ciphers takes whole messages, and these take parts.

import { Transform } from "node:stream";
import { StringDecoder } from "node:string_decoder";

import { cbc, ctr, ecb, gcm } from "@noble/ciphers/aes.js";
import { chacha20poly1305 } from "@noble/ciphers/chacha.js";
import { equalBytes } from "@noble/ciphers/utils.js";

import { refusal, withCode } from "../../guest/errors.js";
import { toBytes } from "./bytes.js";
import { secretOf } from "./keys.js";

const BLOCK_BYTES = 16;
const TAG_LENGTHS = [4, 8, 12, 13, 14, 15, 16];
const AES_MODES = { cbc: { ivLength: 16 }, ecb: { ivLength: 0 }, ctr: { ivLength: 16, stream: ctr }, gcm: { stream: gcm, hasTag: true } };
const CIPHERS = { "chacha20-poly1305": { keyLength: 32, ivLength: 12, stream: chacha20poly1305, hasTag: true } };
for (const bits of [128, 192, 256]) {
  for (const [name, mode] of Object.entries(AES_MODES)) CIPHERS[`aes-${bits}-${name}`] = { ...mode, keyLength: bits / 8 };
}

export const getCiphers = () => Object.keys(CIPHERS).sort();

class BlockMode {
  pads = true;
  #held = Buffer.alloc(0);

  constructor(key, iv, encrypts) {
    Object.assign(this, { key, iv, encrypts });
  }

  update(bytes) {
    const all = Buffer.concat([this.#held, bytes]);
    // The last block may be the one with the padding.
    const reserved = this.pads && !this.encrypts && all.length > 0 ? 1 : 0;
    const length = all.length - reserved - ((all.length - reserved) % BLOCK_BYTES);
    this.#held = all.subarray(length);
    return length > 0 ? this.#run(all.subarray(0, length), false) : Buffer.alloc(0);
  }

  final() {
    const isWhole = this.pads ? this.encrypts || this.#held.length === BLOCK_BYTES : this.#held.length === 0;
    if (!isWhole) throw withCode("ERR_OSSL_WRONG_FINAL_BLOCK_LENGTH", new Error("error:1C80006B:Provider routines::wrong final block length"));
    if (!this.pads) return this.#held;

    try {
      return this.#run(this.#held, true);
    } catch {
      throw withCode("ERR_OSSL_BAD_DECRYPT", new Error("error:1C800064:Provider routines::bad decrypt"));
    }
  }

  #run(input, isPadded) {
    const options = { disablePadding: !isPadded };
    const cipher = this.iv.length > 0 ? cbc(this.key, this.iv, options) : ecb(this.key, options);
    const output = this.encrypts ? cipher.encrypt(new Uint8Array(input)) : cipher.decrypt(new Uint8Array(input));
    if (this.iv.length > 0) this.iv = new Uint8Array((this.encrypts ? output : input).subarray(-BLOCK_BYTES));
    return output;
  }
}

class StreamMode {
  associated = [];
  tag;
  #plain = [];
  #keystream = new Uint8Array();
  #used = 0;

  constructor(key, iv, encrypts, { stream, hasTag }, tagLength) {
    Object.assign(this, { key, iv, encrypts, stream, hasTag, tagLength });
  }

  update(bytes) {
    const start = this.#used;
    this.#used += bytes.length;
    // The keystream is the ciphertext of zeros. Doubling it keeps the cost linear.
    if (this.#used > this.#keystream.length) {
      const length = Math.max(this.#used, 2 * this.#keystream.length);
      this.#keystream = this.stream(this.key, this.iv).encrypt(new Uint8Array(length)).subarray(0, length);
    }

    const output = new Uint8Array(bytes).map((byte, at) => byte ^ this.#keystream[start + at]);
    if (this.hasTag) this.#plain.push(this.encrypts ? new Uint8Array(bytes) : output);
    return output;
  }

  final() {
    if (!this.hasTag) return new Uint8Array();

    const sealed = this.stream(this.key, this.iv, Buffer.concat(this.associated)).encrypt(Buffer.concat(this.#plain));
    const tag = sealed.subarray(-BLOCK_BYTES);
    if (this.encrypts) this.tag = tag.subarray(0, this.tagLength);
    else if (!this.tag || !equalBytes(this.tag, tag.subarray(0, this.tag.length))) throw new Error("Unsupported state or unable to authenticate data");
    return new Uint8Array();
  }
}

const invalidState = (operation) => withCode("ERR_CRYPTO_INVALID_STATE", new Error(`Invalid state for operation ${operation}`));

class Cipher extends Transform {
  #mode;
  #decoder;
  #hasEnded = false;

  constructor(encrypts, name, givenKey, givenIv, options) {
    super();
    const cipher = CIPHERS[name.toLowerCase().replace(/^aes(\d+)$/, "aes-$1-cbc")];
    if (!cipher) throw refusal(`the cipher ${name}`, `use one of ${getCiphers().join(", ")}`);

    const key = new Uint8Array(secretOf(givenKey));
    const iv = new Uint8Array(toBytes(givenIv ?? "", undefined, "iv"));
    if (iv.length !== (cipher.ivLength ?? (iv.length || 1))) throw withCode("ERR_CRYPTO_INVALID_IV", new TypeError("Invalid initialization vector"));
    if (key.length !== cipher.keyLength) throw withCode("ERR_CRYPTO_INVALID_KEYLEN", new RangeError("Invalid key length"));

    this.#mode = cipher.stream ? new StreamMode(key, iv, encrypts, cipher, options?.authTagLength) : new BlockMode(key, iv, encrypts);
  }

  update(data, inputEncoding, outputEncoding) {
    if (this.#hasEnded) throw new Error("Trying to add data in unsupported state");
    return this.#present(this.#mode.update(toBytes(data, inputEncoding)), outputEncoding, "write");
  }

  final(encoding) {
    if (this.#hasEnded) throw invalidState("final");
    this.#hasEnded = true;
    return this.#present(this.#mode.final(), encoding, "end");
  }

  setAutoPadding(pads = true) {
    this.#mode.pads = Boolean(pads);
    return this;
  }

  setAAD(data, options) {
    if (!this.#mode.hasTag) throw invalidState("setAAD");
    this.#mode.associated.push(Buffer.from(toBytes(data, options?.encoding)));
    return this;
  }

  getAuthTag() {
    if (!this.#mode.encrypts || !this.#mode.tag) throw invalidState("getAuthTag");
    return Buffer.from(this.#mode.tag);
  }

  setAuthTag(given, encoding) {
    if (this.#mode.encrypts || !this.#mode.hasTag) throw invalidState("setAuthTag");

    const tag = Buffer.from(toBytes(given, encoding));
    const isValid = this.#mode.tagLength ? tag.length === this.#mode.tagLength : TAG_LENGTHS.includes(tag.length);
    if (!isValid) throw withCode("ERR_CRYPTO_INVALID_AUTH_TAG", new TypeError(`Invalid authentication tag length: ${tag.length}`));
    this.#mode.tag = tag;
    return this;
  }

  _transform(chunk, encoding, done) {
    done(null, this.update(chunk));
  }

  _flush(done) {
    try {
      this.push(this.final());
    } catch (error) {
      return done(error);
    }
    done();
  }

  #present(bytes, encoding, method) {
    if (!encoding || encoding === "buffer") return Buffer.from(bytes);
    return (this.#decoder ??= new StringDecoder(encoding))[method](Buffer.from(bytes));
  }
}

export const createCipheriv = (...args) => new Cipher(true, ...args);
export const createDecipheriv = (...args) => new Cipher(false, ...args);
