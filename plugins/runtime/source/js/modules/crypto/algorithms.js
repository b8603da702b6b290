// The algorithms of `crypto.subtle`, on top of `node:crypto`.
//
// Each has the `usages` of each type of its keys, and the `kind` of an asymmetric one. An operation takes
// the parameters, a `KeyObject`, the data, and the key's own `algorithm`.

import * as node from "node:crypto";
import { promisify } from "node:util";

import { aeskw, cbc, ctr } from "@noble/ciphers/aes.js";

import { refusal } from "../../guest/errors.js";
import { toBytes, toInteger } from "./bytes.js";

const HASH_BLOCK_BITS = { "SHA-1": 512, "SHA-256": 512, "SHA-384": 1024, "SHA-512": 1024 };
const WRAPPING = ["wrapKey", "unwrapKey"];
const DERIVING = ["deriveKey", "deriveBits"];
const SIGNING = { private: ["sign"], public: ["verify"] };
const AES = { usages: { secret: ["encrypt", "decrypt", ...WRAPPING] }, isAes: true };
const PSS_PADDING = 6;

export function hashOf(given) {
  const name = String(given?.name ?? given).toUpperCase();
  if (!Object.hasOwn(HASH_BLOCK_BITS, name)) throw new DOMException("Unrecognized algorithm name", "NotSupportedError");
  return { name };
}

export const blockBitsOf = (hash) => HASH_BLOCK_BITS[hashOf(hash).name];

const copyOf = (data) => new Uint8Array(toBytes(data));
const hashBits = ({ hash }) => hash.name.slice("SHA-".length);

// `optionsOf` returns the hash, and the further options of `crypto.sign`.
const signing = (optionsOf) => ({
  sign(parameters, key, data, algorithm) {
    const { hash, ...options } = optionsOf(parameters, algorithm);
    return node.sign(hash, data, { key, ...options });
  },
  verify(parameters, key, data, algorithm, signature) {
    const { hash, ...options } = optionsOf(parameters, algorithm);
    return node.verify(hash, data, { key, ...options }, signature);
  },
});

const encrypting = (cipherOf) => ({
  encrypt: (parameters, key, data) => cipherOf(parameters, copyOf(key.export()), data).encrypt(copyOf(data)),
  decrypt: (parameters, key, data) => cipherOf(parameters, copyOf(key.export()), data).decrypt(copyOf(data)),
});

function counterMode({ counter, length }, key, data) {
  if (!(length >= 1 && length <= 128)) throw new RangeError("AES-CTR algorithm.length must be between 1 and 128");

  const last = BigInt.asUintN(length, toInteger(toBytes(counter))) + BigInt(Math.ceil(data.length / 16));
  if (length < 128 && last > 2n ** BigInt(length)) throw refusal("AES-CTR with a counter that wraps around");
  return ctr(key, copyOf(counter));
}

function galoisMode(create, { iv, additionalData = "", tagLength = 128 }, key) {
  if (![32, 64, 96, 104, 112, 120, 128].includes(tagLength)) throw new RangeError(`${tagLength} is not a valid AES-GCM tag length`);
  return create(`aes-${key.symmetricKeySize * 8}-gcm`, key, iv, { authTagLength: tagLength / 8 }).setAAD(additionalData);
}

function agree({ public: other }, privateKey, bits) {
  const shared = node.diffieHellman({ privateKey, publicKey: node.KeyObject.from(other) });
  if (bits > shared.length * 8) throw new RangeError("derived bit length is too small");
  if (bits % 8) throw refusal("a shared secret that is not a whole number of bytes");
  return shared.subarray(0, bits === null ? undefined : bits / 8);
}

function wholeBytes(bits) {
  if (bits === null || bits % 8) throw new RangeError("length must be a multiple of 8");
  return bits / 8;
}

const hmacOf = (parameters, key, data, { hash }) => node.createHmac(hash.name, key).update(data).digest();
const oaepOf = ({ label }, key, { hash }) => ({ key, oaepHash: hash.name, oaepLabel: label });

export const ALGORITHMS = {
  "AES-CBC": { ...AES, ...encrypting(({ iv }, key) => cbc(key, copyOf(iv))) },
  "AES-CTR": { ...AES, ...encrypting(counterMode) },
  "AES-KW": { ...AES, usages: { secret: WRAPPING }, ...encrypting((parameters, key) => aeskw(key)) },
  "AES-GCM": {
    ...AES,
    encrypt(parameters, key, data) {
      const cipher = galoisMode(node.createCipheriv, parameters, key);
      return Buffer.concat([cipher.update(data), cipher.final(), cipher.getAuthTag()]);
    },
    decrypt(parameters, key, data) {
      const end = data.length - (parameters.tagLength ?? 128) / 8;
      const cipher = galoisMode(node.createDecipheriv, parameters, key).setAuthTag(data.subarray(Math.max(end, 0)));
      return Buffer.concat([cipher.update(data.subarray(0, end)), cipher.final()]);
    },
  },
  HMAC: {
    usages: { secret: ["sign", "verify"] },
    hasHash: true,
    jwkName: (algorithm) => `HS${hashBits(algorithm)}`,
    sign: hmacOf,
    verify(parameters, key, data, algorithm, signature) {
      const expected = hmacOf(parameters, key, data, algorithm);
      return expected.length === signature.length && node.timingSafeEqual(expected, signature);
    },
  },
  HKDF: {
    usages: { secret: DERIVING },
    deriveBits: ({ hash, salt, info }, key, bits) => node.hkdfSync(hashOf(hash).name, key, salt, info, wholeBytes(bits)),
  },
  PBKDF2: {
    usages: { secret: DERIVING },
    deriveBits: ({ hash, salt, iterations }, key, bits) => promisify(node.pbkdf2)(key.export(), salt, iterations, wholeBytes(bits), hashOf(hash).name),
  },
  "RSASSA-PKCS1-v1_5": {
    kind: "rsa",
    usages: SIGNING,
    hasHash: true,
    jwkName: (algorithm) => `RS${hashBits(algorithm)}`,
    ...signing((parameters, { hash }) => ({ hash: hash.name })),
  },
  "RSA-PSS": {
    kind: "rsa",
    usages: SIGNING,
    hasHash: true,
    jwkName: (algorithm) => `PS${hashBits(algorithm)}`,
    ...signing(({ saltLength }, { hash }) => ({ hash: hash.name, padding: PSS_PADDING, saltLength })),
  },
  "RSA-OAEP": {
    kind: "rsa",
    usages: { private: ["decrypt", "unwrapKey"], public: ["encrypt", "wrapKey"] },
    hasHash: true,
    jwkName: (algorithm) => `RSA-OAEP-${hashBits(algorithm)}`.replace(/-1$/, ""),
    encrypt: (parameters, key, data, algorithm) => node.publicEncrypt(oaepOf(parameters, key, algorithm), data),
    decrypt: (parameters, key, data, algorithm) => node.privateDecrypt(oaepOf(parameters, key, algorithm), data),
  },
  ECDSA: { kind: "ec", usages: SIGNING, ...signing(({ hash }) => ({ hash: hashOf(hash).name, dsaEncoding: "ieee-p1363" })) },
  ECDH: { kind: "ec", usages: { private: DERIVING, public: [] }, deriveBits: agree },
  Ed25519: { kind: "ed25519", usages: SIGNING, jwkName: () => "Ed25519", ...signing(() => ({ hash: null })) },
  X25519: { kind: "x25519", usages: { private: DERIVING, public: [] }, deriveBits: agree },
};
