import crypto from "node:crypto";
import { promisify } from "node:util";

const HASHES = ["md5", "sha1", "sha256", "sha384", "sha512"];

export function hashes({ see, fails, sample }) {
  sample(
    (random) => [
      random.pick(HASHES),
      random.text(),
      random.bytes(),
      random.pick(["hex", "base64url", undefined]),
    ],
    (name, text, bytes, encoding) => [
      crypto.createHash(name).update(text).update(bytes).digest(encoding),
      crypto.createHmac(name, bytes).update(text, "latin1").digest(encoding),
    ],
  );
  see(() => crypto.createHash("sha256").update("a").copy().update("b").digest("hex"));
  see(() => crypto.hash("sha1", "text"));
  see(() => crypto.timingSafeEqual(Buffer.from("ab"), Buffer.from("ac")));
  fails(() => crypto.timingSafeEqual(Buffer.from("ab"), Buffer.from("a")));
  fails(() => crypto.createHash("sha256").update(3));
}

export function randomness({ see }) {
  see(() => [Buffer.isBuffer(crypto.randomBytes(3)), crypto.randomBytes(70_000).length]);
  see(() =>
    /^[\da-f]{8}-[\da-f]{4}-4[\da-f]{3}-[89ab][\da-f]{3}-[\da-f]{12}$/.test(crypto.randomUUID()),
  );
  see(() => new Set(Array.from({ length: 50 }, () => crypto.randomBytes(8).toString("hex"))).size);
  see(() => new Set(Array.from({ length: 300 }, () => crypto.randomInt(3, 6)).sort()));
  see(() => new Set(Array.from({ length: 50 }, Math.random)).size);
}

export function keyDerivation({ see }) {
  see(() => crypto.pbkdf2Sync("pässword", "salt", 50, 40, "sha256"));
  see(() => promisify(crypto.pbkdf2)("password", "salt", 50, 20, "sha512"));
  see(() => crypto.hkdfSync("sha256", "key", "salt", "info", 20));
  see(() => crypto.scryptSync("password", "salt", 20, { N: 16 }));
}

export function ciphers({ fails, sample }) {
  sample(
    (random) => [
      random.pick(["gcm", "cbc", "ctr"]),
      random.bytes(32),
      random.bytes(16),
      random.text(),
    ],
    (mode, key, iv, text) => {
      const cipher = crypto.createCipheriv(`aes-256-${mode}`, key, iv);
      const sealed = Buffer.concat([cipher.update(text), cipher.final()]);
      const decipher = crypto.createDecipheriv(`aes-256-${mode}`, key, iv);
      if (mode === "gcm") decipher.setAuthTag(cipher.getAuthTag());
      return [sealed, decipher.update(sealed, undefined, "utf8") + decipher.final("utf8")];
    },
  );
  fails(() => {
    const decipher = crypto.createDecipheriv("aes-128-gcm", Buffer.alloc(16), Buffer.alloc(12));
    return decipher.setAuthTag(Buffer.alloc(16)).final();
  });
}

export function signatures({ see }) {
  see(() => {
    const key = crypto.createSecretKey(Buffer.from("secret"));
    return [key.type, key.symmetricKeySize, key.export(), key instanceof crypto.KeyObject];
  });
  see(() => {
    const prefix = Buffer.from("302e020100300506032b657004220420", "hex");
    const der = Buffer.concat([prefix, Buffer.alloc(32, 7)]);
    const key = crypto.createPrivateKey({ key: der, format: "der", type: "pkcs8" });
    const pem = crypto.createPublicKey(key).export({ format: "pem", type: "spki" });
    return [crypto.sign(null, Buffer.from("text"), key), pem];
  });
  see(() => {
    const { privateKey, publicKey } = crypto.generateKeyPairSync("ec", { namedCurve: "P-256" });
    const signature = crypto.createSign("sha256").update("text").sign(privateKey);
    return ["text", "other"].map((it) =>
      crypto.verify("sha256", Buffer.from(it), publicKey, signature),
    );
  });
}
