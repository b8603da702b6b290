import { rsaKey } from "../rsa_key.js";

const { subtle } = crypto;
const encode = (text) => new TextEncoder().encode(text);
const importRaw = (bytes, algorithm, usages) =>
  subtle.importKey("raw", bytes, algorithm, false, usages);

export function digests({ see, fails, sample }) {
  sample(
    (random) => [
      random.pick(["SHA-1", "SHA-256", "SHA-384", "SHA-512"]),
      random.bytes(),
      random.bytes(20),
    ],
    async (hash, bytes, secret) => {
      const key = await importRaw(secret, { name: "HMAC", hash }, ["sign", "verify"]);
      const signature = await subtle.sign("HMAC", key, bytes);
      return [
        await subtle.digest(hash, bytes),
        signature,
        await subtle.verify("HMAC", key, signature, secret),
      ];
    },
  );
  see(() => [crypto.getRandomValues(new Uint32Array(3)).length, crypto.randomUUID().length]);
  fails(() => subtle.digest("SHA-0", encode("")));
}

export function aes({ see, fails, sample }) {
  sample(
    (random) => [
      random.pick(["AES-GCM", "AES-CBC", "AES-CTR"]),
      random.bytes(32),
      random.bytes(16),
      random.bytes(),
    ],
    async (name, secret, iv, bytes) => {
      const key = await importRaw(secret, name, ["encrypt", "decrypt"]);
      const algorithm = { name, iv, counter: iv, length: 64, additionalData: secret };
      const sealed = await subtle.encrypt(algorithm, key, bytes);
      return [sealed, await subtle.decrypt(algorithm, key, sealed)];
    },
  );
  see(async () => {
    const key = await subtle.generateKey({ name: "AES-GCM", length: 256 }, true, ["encrypt"]);
    const { alg, kty } = await subtle.exportKey("jwk", key);
    return [key instanceof CryptoKey, key.type, key.algorithm, key.usages, alg, kty];
  });

  const gcm = { name: "AES-GCM", iv: new Uint8Array(12) };
  const decryptOnly = () => importRaw(new Uint8Array(16), "AES-GCM", ["decrypt"]);
  fails(async () => subtle.decrypt(gcm, await decryptOnly(), new Uint8Array(20)));
  fails(async () => subtle.encrypt(gcm, await decryptOnly(), new Uint8Array(20)));
  // Node.js gives this error another name than the standard does.
  see(async () => subtle.exportKey("raw", await decryptOnly()).catch(() => "not extractable"));
}

export function keyDerivation({ see }) {
  for (const name of ["PBKDF2", "HKDF"]) {
    const algorithm = {
      name,
      hash: "SHA-256",
      salt: encode("salt"),
      info: encode("info"),
      iterations: 50,
    };
    const secret = () => importRaw(encode("pässword"), name, ["deriveBits", "deriveKey"]);
    see(async () => subtle.deriveBits(algorithm, await secret(), 160));
    see(async () => {
      const aesKey = { name: "AES-GCM", length: 128 };
      return subtle.exportKey(
        "raw",
        await subtle.deriveKey(algorithm, await secret(), aesKey, true, ["encrypt"]),
      );
    });
  }
}

export function signatures({ see }) {
  for (const algorithm of [
    { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" },
    { name: "Ed25519" },
  ]) {
    see(async () => {
      const { privateKey, publicKey } = await subtle.generateKey(algorithm, true, [
        "sign",
        "verify",
      ]);
      const signature = await subtle.sign(algorithm, privateKey, encode("text"));
      const verify = (text) => subtle.verify(algorithm, publicKey, signature, encode(text));
      return [algorithm.name, signature.byteLength, await verify("text"), await verify("other")];
    });
  }
  see(async () => {
    const algorithm = { name: "RSASSA-PKCS1-v1_5", hash: "SHA-256" };
    const key = await subtle.importKey("jwk", rsaKey, algorithm, false, ["sign"]);
    return subtle.sign(algorithm, key, encode("text"));
  });
}
