import { Buffer as ImportedBuffer } from "node:buffer";
import { StringDecoder } from "node:string_decoder";

const ENCODINGS = ["utf8", "utf16le", "latin1", "ascii", "hex", "base64", "base64url"];
const INTEGERS = ["UInt8", "Int8", "UInt16LE", "Int16BE", "UInt32BE", "Int32LE"];

export function creation({ see, fails }) {
  see(() => ImportedBuffer === Buffer);
  see(() => [Buffer.alloc(3, "a"), Buffer.alloc(5, "YWI=", "base64"), Buffer.alloc(2, 257)]);
  see(() => [Buffer.from([1, 256, -1]), Buffer.from(new Uint16Array([1, 258]).buffer, 1, 2)]);
  see(() => Buffer.concat([Buffer.from("ab"), Uint8Array.of(1)], 5));
  see(() => [JSON.stringify(Buffer.from("é")), Buffer.from({ type: "Buffer", data: [1] })]);
  see(() => [
    Buffer.isBuffer(new Uint8Array()),
    Buffer.isEncoding("UTF-8"),
    Buffer.isEncoding("x"),
  ]);
  see(() => {
    const whole = Buffer.from("abcd");
    whole.slice(1, 3).fill("x");
    return [whole, whole.subarray(-1), whole.map((byte) => byte + 1), Buffer.from(whole).swap16()];
  });
  fails(() => Buffer.alloc(-1));
  fails(() => Buffer.from(3));
  fails(() => Buffer.from("a", "no-such-encoding"));
}

export function encodings({ sample }) {
  sample(
    (random) => [random.text(), random.pick(ENCODINGS.slice(0, 4))],
    (text, encoding) => [Buffer.from(text, encoding), Buffer.byteLength(text, encoding)],
  );
  sample(
    (random) => [random.text([..."09afAZ+/-_= "]), random.pick(ENCODINGS.slice(4))],
    (text, encoding) => Buffer.from(text, encoding),
  );
  sample(
    (random) => [random.bytes(), random.integer(0, 5), random.integer(0, 45)],
    (bytes, start, end) => ENCODINGS.map((it) => Buffer.from(bytes).toString(it, start, end)),
  );
  sample(
    (random) => [Buffer.from(random.text()), random.integer(0, 9), random.pick(ENCODINGS)],
    (bytes, cut, encoding) => {
      const decoder = new StringDecoder(encoding);
      return [decoder.write(bytes.subarray(0, cut)), decoder.end(bytes.subarray(cut))];
    },
  );
}

export function numbers({ see, sample }) {
  sample(
    (random) => [
      random.bytes(8),
      random.pick([...INTEGERS, "FloatBE", "BigInt64LE"]),
      random.integer(0, 6),
    ],
    (bytes, type, offset) => Buffer.from(bytes)[`read${type}`](offset),
  );
  sample(
    (random) => [random.pick(INTEGERS), random.integer(-200, 400), random.integer(0, 4)],
    (type, value, offset) => {
      const buffer = Buffer.alloc(6);
      return [buffer[`write${type}`](value, offset), buffer];
    },
  );
  see(() => Buffer.from("0102030405060708", "hex").readUIntBE(1, 6));
}

export function searchingAndCopying({ sample }) {
  sample(
    (random) => [
      random.text([..."abé"]),
      random.pick(["a", "é", "ab", "", 98]),
      random.integer(-5, 9),
    ],
    (text, needle, from) => [
      Buffer.from(text).indexOf(needle, from),
      Buffer.from(text).lastIndexOf(needle),
    ],
  );
  sample(
    (random) => [random.text(), random.integer(0, 8)],
    (text, offset) => {
      const written = Buffer.alloc(8);
      const copied = Buffer.alloc(8);
      const counts = [written.write(text, offset), Buffer.from(text).copy(copied, offset)];
      return [counts, written, copied, written.compare(copied), written.equals(copied)];
    },
  );
}

/** What a binary protocol's parser calls, at and beyond the ends of a buffer that is part of a larger one. */
export function parsing({ sample }) {
  const part = (bytes) => Buffer.from(bytes).subarray(2, 10);

  sample(
    (random) => [random.bytes(12), random.pick(["Int16BE", "Int32BE", "UInt32BE"]), random.integer(-1, 8)],
    (bytes, type, offset) => part(bytes)[`read${type}`](offset),
  );
  sample(
    (random) => [random.pick([-1, 2 ** 31 - 1, 2 ** 31, -(2 ** 31), 70_000]), random.integer(-1, 6)],
    (value, offset) => {
      const whole = Buffer.alloc(12);
      return [whole.subarray(2, 10).writeInt32BE(value, offset), whole];
    },
  );
  sample(
    (random) => [random.bytes(12), random.integer(-3, 10), random.integer(-3, 10)],
    (bytes, start, end) => [part(bytes).slice(start, end), part(bytes).subarray(start), part(bytes).toString("utf-8", start, end)],
  );
  sample(
    (random) => [random.bytes(12), random.integer(0, 9), random.integer(0, 7), random.integer(0, 10)],
    (bytes, to, start, end) => {
      const overlapping = part(bytes);
      return [overlapping.copy(overlapping, to, start, end), overlapping];
    },
  );
  sample(
    (random) => [random.text(), random.integer(0, 9)],
    (text, offset) => {
      const whole = Buffer.alloc(12);
      return [whole.subarray(2, 10).write(text, offset, "utf-8"), whole];
    },
  );
}
