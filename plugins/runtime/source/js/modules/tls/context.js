// The certificates and keys of a connection. The node does the handshake, so these only hold its options.

import { invalidType, refusal, refuseOptions } from "../../guest/errors.js";

const REFUSED_OPTIONS = [
  ...["ciphers", "clientCertEngine", "crl", "ecdhCurve", "pfx", "privateKeyEngine"],
  ...["secureOptions", "secureProtocol", "sigalgs"],
];

function pemOf(name, given) {
  const parts = [given].flat().map((part) => {
    const content = part?.pem ?? part;
    if (typeof content === "string") return content;
    if (ArrayBuffer.isView(content)) return new TextDecoder().decode(content);
    throw invalidType(`options.${name}`, "of type string or an instance of Buffer, TypedArray, or DataView");
  });
  return parts.join("\n");
}

function identityOf({ cert, key }) {
  // Node.js presents a certificate only if it has both.
  if (!cert || !key) return undefined;

  const keyText = pemOf("key", key);
  if (/BEGIN ENCRYPTED|Proc-Type: 4,ENCRYPTED/.test(keyText)) throw refusal("encrypted keys for node:tls", "decrypt the key, and store it as a secret");
  return `${pemOf("cert", cert)}\n${keyText}`;
}

export class SecureContext {
  constructor(options = {}) {
    refuseOptions("node:tls", options, REFUSED_OPTIONS.filter((name) => options[name]));
    if (options.maxVersion && options.maxVersion !== "TLSv1.3") throw refusal("a maxVersion of node:tls below TLSv1.3");

    this._minVersion = options.minVersion;
    // As in Node.js, `ca` replaces the usual roots.
    this._trust = {
      trustsNodeRoots: !options.ca,
      roots: options.ca ? pemOf("ca", options.ca) : "",
      identity: identityOf(options),
    };
  }
}
