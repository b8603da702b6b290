// The functions of `node:crypto` that use an asymmetric key.

import { Writable } from "node:stream";

import { isRefusal, withCode } from "../../guest/errors.js";
import { encoded, toBytes, withCallback } from "./bytes.js";
import { hashName, hashOf } from "./hashes.js";
import { asymmetric, createPrivateKey, createPublicKey, materialOf } from "./keys.js";

const privateOf = (key) => materialOf(createPrivateKey(key));
const publicOf = (key) => materialOf(createPublicKey(key));

function optionsOf(algorithm, { padding, saltLength, dsaEncoding }) {
  const name = hashName(algorithm ?? "sha256");
  return { hash: hashOf(name), hashName: name, padding, saltLength, dsaEncoding };
}

export function sign(algorithm, data, key, callback) {
  if (callback) return withCallback(sign)(algorithm, data, key, callback);
  return Buffer.from(asymmetric().sign(privateOf(key), toBytes(data), optionsOf(algorithm, key)));
}

export function verify(algorithm, data, key, signature, callback) {
  if (callback) return withCallback(verify)(algorithm, data, key, signature, callback);
  return asymmetric().verify(publicOf(key), toBytes(data), toBytes(signature), optionsOf(algorithm, key));
}

class Collector extends Writable {
  constructor(algorithm) {
    super();
    this._algorithm = hashName(algorithm);
    this._parts = [];
  }

  update(data, encoding) {
    this._parts.push(Buffer.from(toBytes(data, encoding)));
    return this;
  }

  _write(chunk, encoding, done) {
    this.update(chunk);
    done();
  }
}

export class Sign extends Collector {
  sign(key, encoding) {
    return encoded(sign(this._algorithm, Buffer.concat(this._parts), key), encoding);
  }
}

export class Verify extends Collector {
  verify(key, signature, encoding) {
    return verify(this._algorithm, Buffer.concat(this._parts), key, toBytes(signature, encoding));
  }
}

export const createSign = (algorithm) => new Sign(algorithm);
export const createVerify = (algorithm) => new Verify(algorithm);

function encryptionOf({ oaepHash = "sha1", oaepLabel, padding }) {
  return asymmetric().encryption({ hash: hashOf(oaepHash), label: oaepLabel && toBytes(oaepLabel), padding });
}

export const publicEncrypt = (key, data) => Buffer.from(encryptionOf(key).encrypt(publicOf(key), toBytes(data)));

export function privateDecrypt(key, data) {
  const material = privateOf(key);
  try {
    return Buffer.from(encryptionOf(key).decrypt(material, toBytes(data)));
  } catch (error) {
    throw isRefusal(error) ? error : withCode("ERR_OSSL_RSA_OAEP_DECODING_ERROR", new Error("oaep decoding error"));
  }
}

export const diffieHellman = ({ privateKey, publicKey }) => Buffer.from(asymmetric().sharedSecret(privateOf(privateKey), publicOf(publicKey)));
