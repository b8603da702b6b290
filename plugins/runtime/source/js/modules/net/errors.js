// Turns the failures of `quorate:worker/tcp` into the errors of Node.js on Linux.

import { withCode } from "../../guest/errors.js";

const SYSTEM_ERRORS = {
  denied: { code: "EACCES", errno: -13, needsCause: true },
  "too-many": { code: "EMFILE", errno: -24, needsCause: true },
  invalid: { code: "EINVAL", errno: -22, needsCause: true },
  "unknown-host": { code: "ENOTFOUND", errno: -3008 },
  unreachable: { code: "EHOSTUNREACH", errno: -113 },
  refused: { code: "ECONNREFUSED", errno: -111 },
  "timed-out": { code: "ETIMEDOUT", errno: -110 },
  reset: { code: "ECONNRESET", errno: -104 },
};

// The node tells what is wrong with a certificate in the words of OpenSSL.
const CERTIFICATE_CODES = [
  ["hostname mismatch", "ERR_TLS_CERT_ALTNAME_INVALID"],
  ["has expired", "CERT_HAS_EXPIRED"],
  ["is not yet valid", "CERT_NOT_YET_VALID"],
  ["self-signed certificate in", "SELF_SIGNED_CERT_IN_CHAIN"],
  ["self-signed certificate", "DEPTH_ZERO_SELF_SIGNED_CERT"],
];

function certificateError(message) {
  const code = CERTIFICATE_CODES.find(([words]) => message.includes(words))?.[1];
  return withCode(code ?? "UNABLE_TO_VERIFY_LEAF_SIGNATURE", new Error(message));
}

/** `thrown` comes from the bindings. Only `connect` has a `host` and a `port`. */
export function errorOf(thrown, syscall, { host, port } = {}) {
  if (!thrown?.payload) return thrown;

  const { kind, message } = thrown.payload;
  if (kind === "certificate") return certificateError(message);
  if (kind === "tls") return withCode("EPROTO", new Error(message));

  const { code, errno, needsCause } = SYSTEM_ERRORS[kind];
  if (kind === "unknown-host") {
    return Object.assign(new Error(`getaddrinfo ${code} ${host}`), { errno, code, syscall: "getaddrinfo", hostname: host });
  }

  const place = host === undefined ? "" : ` ${host}:${port}`;
  const cause = needsCause ? `: ${message}` : "";
  const error = Object.assign(new Error(`${syscall} ${code}${place}${cause}`), { errno, code, syscall });
  return host === undefined ? error : Object.assign(error, { address: host, port });
}
