// As much of ASN.1's DER and of PEM as the formats of keys and certificates need.

import { fromInteger } from "./bytes.js";

export const TAGS = { integer: 0x02, bits: 0x03, octets: 0x04, null: 0x05, oid: 0x06, sequence: 0x30, first: 0xa0, second: 0xa1 };

/** Returns the `tag`, the `content` and the `whole` of each value in these bytes. */
export function readValues(bytes) {
  const values = [];
  for (let at = 0; at < bytes.length; ) {
    const start = at;
    const tag = bytes[at++];
    let length = bytes[at++];
    if (length > 0x7f) {
      const size = length & 0x7f;
      length = bytes.readUIntBE(at, size);
      at += size;
    }

    if (!(at + length <= bytes.length)) throw new RangeError("the value is incomplete");
    values.push({ tag, content: bytes.subarray(at, at + length), whole: bytes.subarray(start, at + length) });
    at += length;
  }
  return values;
}

/** Returns the members of the sequence that these bytes hold. */
export const readSequence = (bytes) => readValues(readValues(bytes)[0].content);

export function value(tag, ...parts) {
  const content = Buffer.concat(parts);
  const length = fromInteger(BigInt(content.length));
  return Buffer.concat([Uint8Array.from(content.length > 0x7f ? [tag, 0x80 | length.length] : [tag]), length, content]);
}

export const sequence = (...members) => value(TAGS.sequence, ...members);
export const oid = (hex) => value(TAGS.oid, Buffer.from(hex, "hex"));
export const bits = (bytes) => value(TAGS.bits, Buffer.alloc(1), bytes);

export function integer(number) {
  const bytes = fromInteger(number);
  return value(TAGS.integer, Buffer.alloc(bytes[0] > 0x7f ? 1 : 0), bytes);
}

export function toPem(label, bytes) {
  return `-----BEGIN ${label}-----\n${bytes.toString("base64").replace(/.{1,64}/g, "$&\n")}-----END ${label}-----\n`;
}

/** Returns the `label` and the `body` of the first key or certificate. */
export function fromPem(text) {
  const [, label, body] = /-----BEGIN ([A-Z ]*(?:KEY|CERTIFICATE))-----([^]*?)-----END \1-----/.exec(text) ?? [];
  return { label, body };
}
