// Reads and writes asymmetric keys.
//
// A key has a `kind`. An RSA key has the integers of `RSA_FIELDS`, of which a public one has only the first
// two. Any other has the name of its `curve`, its public `point`, and, if it is private, its `secret`.

import { ed25519, x25519 } from "@noble/curves/ed25519.js";
import { p256, p384, p521 } from "@noble/curves/nist.js";
import { secp256k1 } from "@noble/curves/secp256k1.js";

import { refusal } from "../../guest/errors.js";
import { fromInteger, toInteger } from "./bytes.js";
import { bits, integer, oid, readSequence, readValues, sequence, TAGS, value } from "./der.js";

const RSA_FIELDS = ["n", "e", "d", "p", "q", "dp", "dq", "qi"];
const RSA_OID = "2a864886f70d010101";
const EC_OID = "2a8648ce3d0201";

/** By their names in a JWK. */
export const CURVES = {
  "P-256": { kind: "ec", math: p256, oid: "2a8648ce3d030107", openSslName: "prime256v1" },
  "P-384": { kind: "ec", math: p384, oid: "2b81040022", openSslName: "secp384r1" },
  "P-521": { kind: "ec", math: p521, oid: "2b81040023", openSslName: "secp521r1" },
  secp256k1: { kind: "ec", math: secp256k1, oid: "2b8104000a", openSslName: "secp256k1" },
  Ed25519: { kind: "ed25519", math: ed25519, oid: "2b6570" },
  X25519: { kind: "x25519", math: x25519, oid: "2b656e" },
};

// The default table of multiples would take an interpreter seconds to compute.
for (const { math } of Object.values(CURVES)) math.Point?.BASE.precompute(4);

/** The name in `CURVES` for any name or identifier of a curve. */
export function curveName(given) {
  const name = Object.keys(CURVES).find((one) => [one, CURVES[one].openSslName, CURVES[one].oid, one.toLowerCase()].includes(given));
  if (!name) throw refusal(`keys of the type ${given}`, `use RSA or one of ${Object.keys(CURVES).join(", ")}`);
  return name;
}

export function curveKey(curve, { point, secret }) {
  const { kind, math } = CURVES[curve];
  if (secret) return { kind, curve, secret: Buffer.from(secret), point: Buffer.from(kind === "ec" ? math.getPublicKey(secret, false) : math.getPublicKey(secret)) };

  if (kind !== "ec" && point.length !== 32) throw new RangeError("the key has the wrong length");
  return { kind, curve, point: Buffer.from(kind === "ec" ? math.Point.fromBytes(point).toBytes(false) : point) };
}

export const isPrivate = (key) => (key.d ?? key.secret) !== undefined;
export const publicPart = ({ kind, n, e, curve, point }) => (kind === "rsa" ? { kind, n, e } : { kind, curve, point });

const rsaKey = (integers) => ({ kind: "rsa", ...Object.fromEntries(integers.slice(0, RSA_FIELDS.length).map((one, at) => [RSA_FIELDS[at], one])) });
const rsaFields = (key) => RSA_FIELDS.filter((name) => key[name] !== undefined);

// Returns the curve of an algorithm's identifier, or nothing for RSA.
function readAlgorithm({ content }) {
  const [kind, parameter] = readValues(content).map((one) => one.content.toString("hex"));
  if (kind === RSA_OID) return undefined;
  return curveName(kind === EC_OID ? parameter : kind);
}

function writeAlgorithm({ kind, curve }) {
  if (kind === "rsa") return sequence(oid(RSA_OID), value(TAGS.null));
  return kind === "ec" ? sequence(oid(EC_OID), oid(CURVES[curve].oid)) : sequence(oid(CURVES[curve].oid));
}

function readSpki([algorithm, { content }]) {
  const curve = readAlgorithm(algorithm);
  return curve ? curveKey(curve, { point: content.subarray(1) }) : READERS.pkcs1(content.subarray(1));
}

/** Each takes DER. */
export const READERS = {
  spki: (bytes) => readSpki(readSequence(bytes)),

  pkcs1(bytes) {
    const integers = readSequence(bytes).map(({ content }) => toInteger(content));
    return rsaKey(integers.length > 2 ? integers.slice(1) : integers);
  },

  sec1(bytes, known) {
    const [, secret, ...rest] = readSequence(bytes);
    const curve = known ?? curveName(readValues(rest.find(({ tag }) => tag === TAGS.first).content)[0].content.toString("hex"));
    return curveKey(curve, { secret: secret.content });
  },

  pkcs8(bytes) {
    const [, algorithm, { content }] = readSequence(bytes);
    const curve = readAlgorithm(algorithm);
    if (!curve) return READERS.pkcs1(content);
    return CURVES[curve].kind === "ec" ? READERS.sec1(content, curve) : curveKey(curve, { secret: readValues(content)[0].content });
  },

  certificate(bytes) {
    const fields = readValues(readSequence(bytes)[0].content).filter(({ tag }) => tag !== TAGS.first);
    return readSpki(readValues(fields[5].content));
  },
};

/** Each returns DER. */
export const WRITERS = {
  spki: (key) => sequence(writeAlgorithm(key), bits(key.kind === "rsa" ? WRITERS.pkcs1(key) : key.point)),
  pkcs1: (key) => sequence(...(isPrivate(key) ? [integer(0n)] : []), ...rsaFields(key).map((name) => integer(key[name]))),

  sec1(key, namesCurve = true) {
    const curve = namesCurve ? [value(TAGS.first, oid(CURVES[key.curve].oid))] : [];
    return sequence(integer(1n), value(TAGS.octets, key.secret), ...curve, value(TAGS.second, bits(key.point)));
  },

  pkcs8(key) {
    let inner;
    if (key.kind === "rsa") inner = WRITERS.pkcs1(key);
    else inner = key.kind === "ec" ? WRITERS.sec1(key, false) : value(TAGS.octets, key.secret);
    return sequence(integer(0n), writeAlgorithm(key), value(TAGS.octets, inner));
  },
};

export function fromJwk(jwk) {
  const field = (name) => Buffer.from(jwk[name], "base64url");
  if (jwk.kty === "RSA") return rsaKey(RSA_FIELDS.slice(0, jwk.d ? undefined : 2).map((name) => toInteger(field(name))));

  const point = jwk.kty === "EC" ? Buffer.concat([Uint8Array.of(4), field("x"), field("y")]) : field("x");
  return curveKey(curveName(jwk.crv), { point, secret: jwk.d && field("d") });
}

export function toJwk(key) {
  const text = (bytes) => bytes.toString("base64url");
  if (key.kind === "rsa") return { kty: "RSA", ...Object.fromEntries(rsaFields(key).map((name) => [name, text(fromInteger(key[name]))])) };

  const secret = key.secret && { d: text(key.secret) };
  if (key.kind !== "ec") return { crv: key.curve, ...secret, x: text(key.point), kty: "OKP" };

  const middle = (key.point.length + 1) / 2;
  return { kty: "EC", x: text(key.point.subarray(1, middle)), y: text(key.point.subarray(middle)), crv: key.curve, ...secret };
}
