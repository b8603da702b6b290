// `crypto.subtle`, except for `digest`, which the engine has.

import * as node from "node:crypto";

import { invalidType, isRefusal, refusal } from "../../guest/errors.js";
import { ALGORITHMS, blockBitsOf, hashOf } from "./algorithms.js";
import { fromInteger, toArrayBuffer, toBytes, toInteger } from "./bytes.js";
import { asymmetric, KEY_OBJECT } from "./keys.js";

const AES_LENGTHS = [128, 192, 256];

export class CryptoKey {
  #facts;

  constructor(keyObject, facts) {
    if (!facts) throw new TypeError("Illegal constructor");
    this.#facts = facts;
    Object.defineProperty(this, KEY_OBJECT, { value: keyObject });
  }

  get [Symbol.toStringTag]() { return "CryptoKey"; }
  get type() { return this[KEY_OBJECT].type; }
  get algorithm() { return this.#facts.algorithm; }
  get extractable() { return this.#facts.extractable; }
  get usages() { return this.#facts.usages; }
}

// Returns the algorithm's entry, and the parameters with its name in the standard's spelling.
function lookUp(given) {
  const parameters = typeof given === "string" ? { name: given } : given;
  const name = Object.keys(ALGORITHMS).find((one) => one.toUpperCase() === String(parameters.name).toUpperCase());
  if (!name) throw refusal(`the algorithm ${parameters.name} of crypto.subtle`, `use one of ${Object.keys(ALGORITHMS).join(", ")}`);
  return [ALGORITHMS[name], { ...parameters, name }];
}

function bytesOf(data) {
  if (typeof data === "string") throw invalidType("data", "an instance of ArrayBuffer, Buffer, TypedArray, or DataView");
  return toBytes(data);
}

// Runs `action`, and reports its failure as the standard does.
async function failingAs(name, action) {
  try {
    return await action();
  } catch (error) {
    if (isRefusal(error) || error instanceof DOMException || error.code === "ERR_INVALID_ARG_TYPE") throw error;
    throw new DOMException(name === "DataError" ? "Invalid keyData" : "The operation failed for an operation-specific reason", name);
  }
}

function describe(entry, { name, hash, namedCurve }, keyObject) {
  const algorithm = { name };
  const details = keyObject.asymmetricKeyDetails;
  if (keyObject.asymmetricKeyType !== entry.kind) throw new DOMException("Invalid key type", "DataError");

  if (entry.kind === "rsa") {
    algorithm.modulusLength = details.modulusLength;
    algorithm.publicExponent = new Uint8Array(fromInteger(details.publicExponent));
  }
  if (entry.kind === "ec") {
    if (asymmetric().curveName(details.namedCurve) !== namedCurve) throw new DOMException("Named curve mismatch", "DataError");
    algorithm.namedCurve = namedCurve;
  }
  if (entry.hasHash) algorithm.hash = hashOf(hash);
  if (entry.isAes || name === "HMAC") algorithm.length = keyObject.symmetricKeySize * 8;

  const isValid = entry.isAes ? AES_LENGTHS.includes(algorithm.length) : algorithm.length !== 0;
  if (!isValid) throw new DOMException("Invalid key length", "DataError");
  return algorithm;
}

function checkUsages(usages, allowed, name) {
  if (!usages.every((usage) => allowed.includes(usage))) throw new DOMException(`Unsupported key usage for ${name}`, "SyntaxError");
}

function createKey(entry, parameters, keyObject, extractable, usages) {
  const algorithm = describe(entry, parameters, keyObject);
  checkUsages(usages, entry.usages[keyObject.type], algorithm.name);
  if (usages.length === 0 && keyObject.type !== "public") throw new DOMException("Usages cannot be empty when creating a key.", "SyntaxError");
  return new CryptoKey(keyObject, { algorithm, extractable: Boolean(extractable), usages: [...new Set(usages)] });
}

const secretBitsOf = ({ name, length, hash }) => length ?? (name === "HMAC" ? blockBitsOf(hash) : null);

export async function generateKey(algorithm, extractable, usages) {
  const [entry, parameters] = lookUp(algorithm);
  if (!entry.kind) {
    if (entry.isAes && !AES_LENGTHS.includes(parameters.length)) throw new DOMException("AES key length must be 128, 192, or 256 bits", "OperationError");
    return createKey(entry, parameters, node.generateKeySync("hmac", { length: secretBitsOf(parameters) }), extractable, usages);
  }

  checkUsages(usages, Object.values(entry.usages).flat(), parameters.name);
  const publicExponent = parameters.publicExponent && toInteger(parameters.publicExponent);
  const pair = node.generateKeyPairSync(entry.kind, { ...parameters, publicExponent });
  const keyOf = (key, isExtractable) => createKey(entry, parameters, key, isExtractable, usages.filter((usage) => entry.usages[key.type].includes(usage)));
  return { publicKey: keyOf(pair.publicKey, true), privateKey: keyOf(pair.privateKey, extractable) };
}

function readKey(format, data, entry, { name, namedCurve }) {
  if (format === "spki") return node.createPublicKey({ key: bytesOf(data), format: "der", type: format });
  if (format === "pkcs8") return node.createPrivateKey({ key: bytesOf(data), format: "der", type: format });
  if (format === "jwk") {
    if (data.kty === "oct") return node.createSecretKey(data.k, "base64url");
    return (data.d ? node.createPrivateKey : node.createPublicKey)({ key: data, format });
  }

  if (format !== "raw") throw refusal(`the format ${format} of crypto.subtle`);
  if (!entry.kind) return node.createSecretKey(bytesOf(data));
  return new node.KeyObject("public", asymmetric().curveKey(namedCurve ?? name, { point: bytesOf(data) }));
}

export async function importKey(format, data, algorithm, extractable, usages) {
  const [entry, parameters] = lookUp(algorithm);
  const isForbidden = (data.ext === false && extractable) || (data.key_ops && !usages.every((usage) => data.key_ops.includes(usage)));
  if (isForbidden) throw new DOMException("The JWK does not allow this use", "DataError");

  const keyObject = await failingAs("DataError", () => readKey(format, data, entry, parameters));
  return createKey(entry, parameters, keyObject, extractable, usages);
}

export async function exportKey(format, key) {
  const keyObject = node.KeyObject.from(key);
  if (!key.extractable) throw new DOMException("key is not extractable", "InvalidAccessError");

  const { algorithm } = key;
  const entry = ALGORITHMS[algorithm.name];
  if (format === "jwk") {
    const alg = entry.isAes ? `A${algorithm.length}${algorithm.name.slice("AES-".length)}` : entry.jwkName?.(algorithm);
    return { key_ops: key.usages, ext: true, ...(alg && { alg }), ...keyObject.export({ format }) };
  }

  if (format === "raw" && key.type === "secret") return toArrayBuffer(keyObject.export());
  if (format === "raw" && key.type === "public" && entry.kind !== "rsa") return toArrayBuffer(asymmetric().fromJwk(keyObject.export({ format: "jwk" })).point);
  if (format === { public: "spki", private: "pkcs8" }[key.type]) return toArrayBuffer(keyObject.export({ format: "der", type: format }));
  throw new DOMException(`Unable to export ${algorithm.name} ${key.type} key using ${format} format`, "InvalidAccessError");
}

async function operate(operation, usage, algorithm, key, input, signature) {
  const [entry, parameters] = lookUp(algorithm);
  const keyObject = node.KeyObject.from(key);
  if (key.algorithm.name !== parameters.name || !key.usages.includes(usage)) {
    throw new DOMException("The requested operation is not valid for the provided key", "InvalidAccessError");
  }

  const result = await failingAs("OperationError", () => entry[operation](parameters, keyObject, input, key.algorithm, signature));
  return typeof result === "boolean" ? result : toArrayBuffer(result);
}

export const encrypt = async (algorithm, key, data) => operate("encrypt", "encrypt", algorithm, key, bytesOf(data));
export const decrypt = async (algorithm, key, data) => operate("decrypt", "decrypt", algorithm, key, bytesOf(data));
export const sign = async (algorithm, key, data) => operate("sign", "sign", algorithm, key, bytesOf(data));
export const verify = async (algorithm, key, signature, data) => operate("verify", "verify", algorithm, key, bytesOf(data), bytesOf(signature));
export const deriveBits = async (algorithm, key, bits) => operate("deriveBits", "deriveBits", algorithm, key, bits ?? null);

export async function deriveKey(algorithm, key, derived, extractable, usages) {
  const bytes = await operate("deriveBits", "deriveKey", algorithm, key, secretBitsOf(lookUp(derived)[1]));
  return importKey("raw", bytes, derived, extractable, usages);
}

export async function wrapKey(format, key, wrappingKey, algorithm) {
  const exported = await exportKey(format, key);
  let bytes = toBytes(format === "jwk" ? JSON.stringify(exported) : exported);
  // AES-KW takes whole blocks of eight bytes, and JSON may end with spaces.
  if (format === "jwk" && wrappingKey.algorithm.name === "AES-KW") bytes = Buffer.concat([bytes, Buffer.alloc(-bytes.length & 7, " ")]);
  return operate("encrypt", "wrapKey", algorithm, wrappingKey, bytes);
}

export async function unwrapKey(format, wrapped, unwrappingKey, algorithm, ...rest) {
  const bytes = await operate("decrypt", "unwrapKey", algorithm, unwrappingKey, bytesOf(wrapped));
  return importKey(format, format === "jwk" ? JSON.parse(Buffer.from(bytes).toString()) : bytes, ...rest);
}
