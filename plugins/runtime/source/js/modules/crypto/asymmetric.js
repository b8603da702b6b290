// The operations on the keys of key-formats.js. A `hash` is a function of @noble/hashes.

import { invert, pow } from "@noble/curves/abstract/modular.js";
import * as rsa from "micro-rsa-dsa-dh/rsa.js";

import { refusal, withCode } from "../../guest/errors.js";
import { fromInteger, toInteger } from "./bytes.js";
import { curveKey, curveName, CURVES } from "./key-formats.js";

export * from "./key-formats.js";

const PADDINGS = { pkcs1: 1, oaep: 4, pss: 6 };
const SALT_AS_DIGEST = -1;

export function generate(type, { modulusLength, publicExponent = 65537, namedCurve }) {
  if (type !== "rsa") {
    const curve = curveName(type === "ec" ? namedCurve : type);
    return curveKey(curve, { secret: CURVES[curve].math.utils.randomSecretKey() });
  }

  const e = BigInt(publicExponent);
  const { p, q } = rsa.IFCPrimes(modulusLength, e);
  const d = invert(e, (p - 1n) * (q - 1n));
  return { kind: "rsa", n: p * q, e, d, p, q, dp: d % (p - 1n), dq: d % (q - 1n), qi: invert(q, p) };
}

const encodedBits = ({ n }) => n.toString(2).length - 1;
const encodedBytes = (key) => Math.ceil(encodedBits(key) / 8);

// Unless it is told, Node.js accepts a salt of any length. RFC 8017, section 9.1.2, shows where that is.
function saltLengthIn(signature, key, hash) {
  const message = fromInteger(pow(toInteger(signature) % key.n, key.e, key.n), encodedBytes(key));
  const masked = message.subarray(0, -hash.outputLen - 1);
  const mask = rsa.mgf1(hash)(message.subarray(masked.length, -1), { dkLen: masked.length });

  const block = masked.map((byte, at) => byte ^ mask[at]);
  block[0] &= 0xff >> (8 * encodedBytes(key) - encodedBits(key));
  return masked.length - 1 - Math.max(block.indexOf(1), 0);
}

function rsaScheme(key, { hash, hashName, padding, saltLength }, signature) {
  if (padding !== PADDINGS.pss) {
    const scheme = rsa[`PKCS1_${hashName.toUpperCase().replace("-", "_")}`];
    if (!scheme) throw refusal(`RSA signatures with ${hashName}`);
    return scheme;
  }

  let length = saltLength === SALT_AS_DIGEST ? hash.outputLen : saltLength;
  if (!(length >= 0)) length = signature ? saltLengthIn(signature, key, hash) : encodedBytes(key) - hash.outputLen - 2;
  if (length > hash.outputLen) throw refusal("RSA-PSS with a salt that is longer than the digest", "set saltLength to RSA_PSS_SALTLEN_DIGEST");
  return rsa.PSS(hash, rsa.mgf1(hash), length);
}

const ecdsaOptions = ({ dsaEncoding }) => ({ prehash: false, lowS: false, format: dsaEncoding === "ieee-p1363" ? "compact" : "der" });

function checkSigns({ kind }) {
  if (kind === "x25519") throw withCode("ERR_OSSL_EVP_OPERATION_NOT_SUPPORTED_FOR_THIS_KEYTYPE", new Error("operation not supported for this keytype"));
}

/** `options` has the `hash` and its `hashName`, and those of `crypto.sign`. */
export function sign(key, data, options) {
  checkSigns(key);
  if (key.kind === "rsa") return rsaScheme(key, options).sign(key, data);

  const { math } = CURVES[key.curve];
  return key.kind === "ec" ? math.sign(options.hash(data), key.secret, { ...ecdsaOptions(options), extraEntropy: true }) : math.sign(data, key.secret);
}

export function verify(key, data, signature, options) {
  checkSigns(key);
  const scheme = key.kind === "rsa" ? rsaScheme(key, options, signature) : CURVES[key.curve].math;

  try {
    if (key.kind === "rsa") return scheme.verify(key, data, signature);
    if (key.kind === "ec") return scheme.verify(signature, options.hash(data), key.point, ecdsaOptions(options));
    return scheme.verify(signature, data, key.point, { zip215: false });
  } catch {
    // The signature is malformed.
    return false;
  }
}

/** Returns the scheme that can `encrypt` and `decrypt` with an RSA key. */
export function encryption({ hash, label, padding = PADDINGS.oaep }) {
  if (padding !== PADDINGS.oaep) throw refusal("RSA encryption with another padding than OAEP");
  return rsa.OAEP(hash, rsa.mgf1(hash), label);
}

export function sharedSecret(own, other) {
  if (own.curve !== other.curve || !["ec", "x25519"].includes(own.kind)) {
    throw withCode("ERR_CRYPTO_INCOMPATIBLE_KEY", new Error("Incompatible key types for Diffie-Hellman"));
  }

  const shared = CURVES[own.curve].math.getSharedSecret(own.secret, other.point);
  return own.kind === "ec" ? shared.subarray(1) : shared;
}
