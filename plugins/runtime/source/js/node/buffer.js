// `Buffer` as a container of bytes and text. It lacks the methods that read and write numbers.

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

function toLatin1(bytes) {
  let text = "";
  // A call cannot take a million arguments.
  for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode.apply(null, bytes.subarray(at, at + 8192));
  return text;
}

// Node.js takes both alphabets, and skips what belongs to neither.
function fromBase64(text) {
  try {
    return Uint8Array.fromBase64(text);
  } catch {
    const clean = text.split("=")[0].replaceAll("-", "+").replaceAll("_", "/").replace(/[^A-Za-z\d+/]/g, "");
    return Uint8Array.fromBase64(clean.length % 4 === 1 ? clean.slice(0, -1) : clean);
  }
}

const UTF8 = { encode: (text) => encoder.encode(text), decode: (bytes) => decoder.decode(bytes) };
const LATIN1 = { encode: (text) => Uint8Array.from(text.split(""), (unit) => unit.charCodeAt(0)), decode: toLatin1 };
const ENCODINGS = {
  utf8: UTF8,
  "utf-8": UTF8,
  latin1: LATIN1,
  binary: LATIN1,
  ascii: LATIN1,
  base64: { encode: fromBase64, decode: (bytes) => bytes.toBase64() },
  base64url: { encode: fromBase64, decode: (bytes) => bytes.toBase64({ alphabet: "base64url", omitPadding: true }) },
  hex: { encode: (text) => Uint8Array.fromHex(/^([\da-f]{2})*/i.exec(text)[0]), decode: (bytes) => bytes.toHex() },
};

function encodingOf(name = "utf8") {
  const encoding = ENCODINGS[name.toLowerCase()];
  if (!encoding) throw new TypeError(`the sandbox's Buffer lacks the encoding ${name}`);
  return encoding;
}

export class Buffer extends Uint8Array {
  static from(value, encodingOrOffset, length) {
    if (typeof value === "string") {
      const bytes = encodingOf(encodingOrOffset).encode(value);
      return new Buffer(bytes.buffer, bytes.byteOffset, bytes.length);
    }
    if (value instanceof ArrayBuffer) return new Buffer(value, encodingOrOffset, length);
    if (value === null || typeof value !== "object") throw new TypeError("Buffer.from needs a string, bytes or an array");
    return new Buffer(value.type === "Buffer" ? value.data : value);
  }

  static alloc(size, byte = 0) {
    return byte === 0 ? new Buffer(size) : new Buffer(size).fill(byte);
  }

  static allocUnsafe(size) {
    return new Buffer(size);
  }

  static isBuffer(value) {
    return value instanceof Buffer;
  }

  static byteLength(value, encoding) {
    return typeof value === "string" ? encodingOf(encoding).encode(value).length : value.byteLength;
  }

  static concat(parts, length = parts.reduce((sum, part) => sum + part.length, 0)) {
    const whole = new Buffer(length);
    let at = 0;
    for (const part of parts) {
      const fitting = at + part.length <= length ? part : part.subarray(0, length - at);
      whole.set(fitting, at);
      at += fitting.length;
    }
    return whole;
  }

  static compare(one, other) {
    const common = Math.min(one.length, other.length);
    for (let at = 0; at < common; at++) if (one[at] !== other[at]) return Math.sign(one[at] - other[at]);
    return Math.sign(one.length - other.length);
  }

  toString(encoding, start, end) {
    return encodingOf(encoding).decode(start === undefined ? this : this.subarray(start, end));
  }

  toJSON() {
    return { type: "Buffer", data: [...this] };
  }

  equals(other) {
    return this.length === other.length && Buffer.compare(this, other) === 0;
  }

  slice(start, end) {
    return this.subarray(start, end);
  }

  copy(target, targetStart = 0, start = 0, end = this.length) {
    const part = this.subarray(start, Math.min(end, start + target.length - targetStart));
    target.set(part, targetStart);
    return part.length;
  }

  indexOf(value, from = 0) {
    if (typeof value === "number") return super.indexOf(value, from);

    const wanted = Buffer.from(value);
    if (wanted.length === 0) return Math.min(from, this.length);
    for (let at = super.indexOf(wanted[0], from); at >= 0; at = super.indexOf(wanted[0], at + 1)) {
      if (wanted.equals(this.subarray(at, at + wanted.length))) return at;
    }
    return -1;
  }

  includes(value, from) {
    return this.indexOf(value, from) >= 0;
  }
}

export const { Blob, File, atob, btoa } = globalThis;
