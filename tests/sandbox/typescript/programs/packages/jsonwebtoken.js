import { createPrivateKey, createPublicKey } from "node:crypto";

import jwt from "jsonwebtoken";

import { rsaKey } from "../rsa_key.js";

export function job({ see, fails }) {
  const claims = { sub: "é", iat: 1 };

  see(() => jwt.sign(claims, "secret"));
  see(() => jwt.verify(jwt.sign(claims, "secret"), "secret"));
  see(() => {
    const pem = createPrivateKey({ key: rsaKey, format: "jwk" }).export({
      format: "pem",
      type: "pkcs8",
    });
    const token = jwt.sign(claims, pem, { algorithm: "RS256" });
    return [token, jwt.verify(token, createPublicKey(pem))];
  });
  fails(() => jwt.verify(jwt.sign(claims, "secret"), "other"));
  fails(() => jwt.verify(jwt.sign(claims, "secret", { expiresIn: "1h" }), "secret"));
}
