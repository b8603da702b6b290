import * as jose from "jose";

import { rsaKey } from "../rsa_key.js";

export function job({ see, fails }) {
  const secret = new Uint8Array(32).fill(7);
  const sign = (alg, key) => new jose.SignJWT({ sub: "é" }).setProtectedHeader({ alg }).sign(key);

  see(async () => jose.jwtVerify(await sign("HS256", secret), secret));
  see(async () => sign("RS256", await jose.importJWK(rsaKey, "RS256")));
  see(async () => {
    const { privateKey, publicKey } = await jose.generateKeyPair("ES256");
    return (await jose.jwtVerify(await sign("ES256", privateKey), publicKey)).payload;
  });
  see(async () => {
    const token = new jose.EncryptJWT({ sub: "é" }).setProtectedHeader({
      alg: "dir",
      enc: "A256GCM",
    });
    return (await jose.jwtDecrypt(await token.encrypt(secret), secret)).payload;
  });
  fails(async () => jose.jwtVerify(await sign("HS256", secret), new Uint8Array(32)));
}
