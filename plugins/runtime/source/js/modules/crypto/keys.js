// `KeyObject`, and the functions that make one.

import sandbox from "sandbox";

import { invalidType, isRefusal, refusal, refuseOptions, withCode } from "../../guest/errors.js";
import { toBytes, withCallback } from "./bytes.js";
import { fromPem, toPem } from "./der.js";

/** Where a `CryptoKey` keeps its `KeyObject`. */
export const KEY_OBJECT = Symbol.for("quorate.keyObject");

const PEM_LABELS = {
  "PUBLIC KEY": "spki",
  "RSA PUBLIC KEY": "pkcs1",
  "PRIVATE KEY": "pkcs8",
  "RSA PRIVATE KEY": "pkcs1",
  "EC PRIVATE KEY": "sec1",
  CERTIFICATE: "certificate",
};

/** Most programs only hash, so the curves and RSA are loaded at first use. */
export const asymmetric = () => sandbox.module("crypto/asymmetric");

/** Returns a secret key's bytes, or the form of key-formats.js. */
export let materialOf;

export class KeyObject {
  #type;
  #material;

  static {
    materialOf = (key) => key.#material;
  }

  static from(cryptoKey) {
    if (!cryptoKey?.[KEY_OBJECT]) throw invalidType("key", "an instance of CryptoKey");
    return cryptoKey[KEY_OBJECT];
  }

  constructor(type, material) {
    this.#type = type;
    this.#material = material;
  }

  get [Symbol.toStringTag]() { return "KeyObject"; }
  get type() { return this.#type; }
  get symmetricKeySize() { return this.#material.length; }
  get asymmetricKeyType() { return this.#material.kind; }

  get asymmetricKeyDetails() {
    const { kind, n, e, curve } = this.#material;
    if (kind === "rsa") return { modulusLength: n.toString(2).length, publicExponent: e };
    if (kind === "ec") return { namedCurve: asymmetric().CURVES[curve].openSslName };
    return kind && {};
  }

  export(options) {
    const { format, type } = options ?? {};
    if (this.#type === "secret") return format === "jwk" ? { kty: "oct", k: this.#material.toString("base64url") } : Buffer.from(this.#material);
    if (format === "jwk") return asymmetric().toJwk(this.#material);

    refuseOptions("KeyObject.export", options, ["cipher", "passphrase"]);
    const fits = (label) => PEM_LABELS[label] === type && label.includes(this.#type.toUpperCase());
    const label = Object.keys(PEM_LABELS).find(fits);
    const needed = { pkcs1: "rsa", sec1: "ec" }[type] ?? this.#material.kind;
    if (!label || needed !== this.#material.kind || !["pem", "der"].includes(format)) {
      throw withCode("ERR_INVALID_ARG_VALUE", new TypeError(`This key cannot be exported as ${type} in the format ${format}`));
    }

    const bytes = asymmetric().WRITERS[type](this.#material);
    return format === "pem" ? toPem(label, bytes) : bytes;
  }

  equals(other) {
    const textOf = (key) => JSON.stringify([key.type, key.export({ format: "jwk" })]);
    return textOf(this) === textOf(other);
  }
}

const unwrapped = (key) => key?.[KEY_OBJECT] ?? key;

function wrongType(key, expected) {
  return withCode("ERR_CRYPTO_INVALID_KEY_OBJECT_TYPE", new TypeError(`Invalid key object type ${key.type}, expected ${expected}.`));
}

/** The bytes of a key that is a `KeyObject`, bytes or text. */
export function secretOf(given, encoding) {
  const key = unwrapped(given);
  if (!(key instanceof KeyObject)) return toBytes(key, encoding, "key");
  if (key.type !== "secret") throw wrongType(key, "secret");
  return materialOf(key);
}

const undecodable = (cause) => withCode("ERR_OSSL_UNSUPPORTED", new Error("error:1E08010C:DECODER routines::unsupported", { cause }));

function parse({ key, format = "pem", type, encoding }) {
  const bytes = format === "jwk" ? undefined : toBytes(key, encoding, "key");
  const pem = format === "pem" ? fromPem(bytes.toString("latin1")) : undefined;
  // A secret often arrives here first, to see whether it is a key.
  if (pem && !pem.label) throw undecodable();
  if (pem && /ENCRYPTED/.test(pem.label + pem.body)) throw refusal("encrypted private keys", "decrypt the key, and pass it as a secret");

  try {
    if (!bytes) return asymmetric().fromJwk(key);
    return pem ? asymmetric().READERS[PEM_LABELS[pem.label]](Buffer.from(pem.body, "base64")) : asymmetric().READERS[type](bytes);
  } catch (error) {
    throw isRefusal(error) ? error : undecodable(error);
  }
}

// Takes a key in any form, alone or as the `key` of options.
function read(given) {
  const hasOptions = given?.key !== undefined && !ArrayBuffer.isView(given);
  const options = hasOptions ? given : { key: given };
  const key = unwrapped(options.key);
  if (!(key instanceof KeyObject)) return parse(options);
  if (key.type === "secret") throw wrongType(key, "private");
  return materialOf(key);
}

export function createPrivateKey(given) {
  const material = read(given);
  if (!asymmetric().isPrivate(material)) throw undecodable();
  return new KeyObject("private", material);
}

export function createPublicKey(given) {
  const material = read(given);
  return new KeyObject("public", asymmetric().publicPart(material));
}

export const createSecretKey = (key, encoding) => new KeyObject("secret", Buffer.from(toBytes(key, encoding, "key")));

export function generateKeySync(type, { length }) {
  return createSecretKey(crypto.getRandomValues(new Uint8Array(length >> 3)));
}

export function generateKeyPairSync(type, options = {}) {
  const privateKey = new KeyObject("private", asymmetric().generate(type, options));
  const shown = (key, encoding) => (encoding ? key.export(encoding) : key);
  return { publicKey: shown(createPublicKey(privateKey), options.publicKeyEncoding), privateKey: shown(privateKey, options.privateKeyEncoding) };
}

export const generateKey = withCallback(generateKeySync);

export function generateKeyPair(...args) {
  const callback = args.pop();
  withCallback(generateKeyPairSync)(...args, (error, pair) => callback(error, pair?.publicKey, pair?.privateKey));
}
generateKeyPair[Symbol.for("nodejs.util.promisify.custom")] = async (type, options) => generateKeyPairSync(type, options);
