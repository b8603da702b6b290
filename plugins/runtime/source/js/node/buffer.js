// The package `buffer`, with the engine's codecs in place of its loops, and with what Node.js has added since.

import { Buffer } from "buffer/";

import { addShortcuts } from "../guest/buffer-shortcuts.js";
import { define } from "../guest/define.js";
import { checkInteger, invalidType, withCode } from "../guest/errors.js";

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
const { from, concat } = Buffer;
const { copy, indexOf, lastIndexOf } = Buffer.prototype;

function fromUnits(units) {
  let text = "";
  // A call cannot take a million arguments.
  for (let at = 0; at < units.length; at += 8192) text += String.fromCharCode.apply(null, units.subarray(at, at + 8192));
  return text;
}

function toUnits(Units, text) {
  const units = new Units(text.length);
  for (let at = 0; at < text.length; at++) units[at] = text.charCodeAt(at);
  return units;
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

function fromHex(text) {
  const end = text.search(/[^\da-f]/i);
  return Uint8Array.fromHex(text.slice(0, (end < 0 ? text.length : end) & ~1));
}

const latin1 = { encode: (text) => toUnits(Uint8Array, text), decode: fromUnits };
const CODECS = {
  utf8: { encode: (text) => encoder.encode(text), decode: (bytes) => decoder.decode(bytes) },
  latin1,
  ascii: { ...latin1, decode: (bytes) => fromUnits(bytes.map((byte) => byte & 0x7f)) },
  base64: { encode: fromBase64, decode: (bytes) => bytes.toBase64() },
  base64url: { encode: fromBase64, decode: (bytes) => bytes.toBase64({ alphabet: "base64url", omitPadding: true }) },
  hex: { encode: fromHex, decode: (bytes) => bytes.toHex() },
  ucs2: {
    encode: (text) => new Uint8Array(toUnits(Uint16Array, text).buffer),
    decode: (bytes) => fromUnits(new Uint16Array(bytes.slice(0, bytes.length & ~1).buffer)),
  },
};
const ALIASES = { "utf-8": "utf8", binary: "latin1", "ucs-2": "ucs2", utf16le: "ucs2", "utf-16le": "ucs2" };
const codecs = new Map([...Object.entries(CODECS), ...Object.entries(ALIASES).map(([alias, name]) => [alias, CODECS[name]])]);

function codecOf(name = "utf8") {
  const codec = codecs.get(name) ?? codecs.get(String(name).toLowerCase());
  if (!codec) throw withCode("ERR_UNKNOWN_ENCODING", new TypeError(`Unknown encoding: ${name}`));
  return codec;
}

const asBuffer = (bytes) => Object.setPrototypeOf(bytes, Buffer.prototype);
const bytesOf = (data) => (ArrayBuffer.isView(data) ? new Uint8Array(data.buffer, data.byteOffset, data.byteLength) : new Uint8Array(data));
const clamp = (value, max) => Math.min(Math.max(Math.trunc(value) || 0, 0), max);

function codeOf(error, name, buffer) {
  if (error.message.startsWith("Unknown encoding")) return "ERR_UNKNOWN_ENCODING";
  if (name.startsWith("swap")) return "ERR_INVALID_BUFFER_SIZE";
  if (error instanceof TypeError) return name === "fill" ? "ERR_INVALID_ARG_VALUE" : "ERR_INVALID_ARG_TYPE";

  const bits = /\d+/.exec(name.replace("Float", "32").replace("Double", "64"))?.[0];
  return buffer.length * 8 < bits ? "ERR_BUFFER_OUT_OF_BOUNDS" : "ERR_OUT_OF_RANGE";
}

// The package's errors lack the codes of Node.js.
function addCodes(owner, name) {
  const method = owner[name];
  owner[name] = function (...args) {
    try {
      return method.apply(this, args);
    } catch (error) {
      const isOwn = !error.code && (error instanceof TypeError || error instanceof RangeError);
      throw isOwn ? withCode(codeOf(error, name, this ?? Buffer), error) : error;
    }
  };
}

Object.assign(Buffer, {
  from(value, encodingOrOffset, length) {
    if (typeof value !== "string") return from(value, encodingOrOffset, length);
    return asBuffer(codecOf((typeof encodingOrOffset === "string" && encodingOrOffset) || "utf8").encode(value));
  },

  alloc(size, fill, encoding) {
    const buffer = Buffer.allocUnsafe(Number.isNaN(size) ? -1 : size);
    return fill === undefined || fill === 0 || size === 0 ? buffer : buffer.fill(fill, 0, buffer.length, encoding);
  },

  concat(parts, length) {
    if (!Array.isArray(parts) || !parts.every((part) => part instanceof Uint8Array)) throw invalidType("list", "an array of Buffer or Uint8Array");
    return concat(parts, length);
  },

  byteLength(value, encoding) {
    if (ArrayBuffer.isView(value) || value instanceof ArrayBuffer) return value.byteLength;
    if (typeof value !== "string") throw invalidType("string", "of type string or an instance of Buffer or ArrayBuffer");

    const codec = Buffer.isEncoding(encoding) ? codecOf(encoding) : CODECS.utf8;
    if (codec === CODECS.hex) return value.length >>> 1;
    return codec.encode === fromBase64 ? (value.replace(/={1,2}$/, "").length * 3) >>> 2 : codec.encode(value).length;
  },

  copyBytesFrom: (view, offset = 0, length = view.length) => Buffer.from(bytesOf(view.subarray(offset, offset + length))),
  isEncoding: (name) => typeof name === "string" && codecs.has(name.toLowerCase()),
  isBuffer: (value) => value instanceof Buffer,
});

Object.assign(Buffer.prototype, {
  toString(encoding, start = 0, end = this.length) {
    const first = clamp(start, this.length);
    const length = clamp(end, this.length) - first;
    return length > 0 ? codecOf(encoding).decode(new Uint8Array(this.buffer, this.byteOffset + first, length)) : "";
  },

  write(text, ...rest) {
    if (typeof text !== "string") throw invalidType("string", "of type string");

    const codec = codecOf(rest.find((one) => typeof one === "string") || "utf8");
    const [offset = 0, length = this.length] = rest.filter((one) => typeof one !== "string");
    checkInteger("offset", offset, 0, this.length);
    checkInteger("length", length, 0, this.length);

    const target = new Uint8Array(this.buffer, this.byteOffset + offset, Math.min(length, this.length - offset));
    if (codec === CODECS.utf8) return encoder.encodeInto(text, target).written;

    const bytes = codec.encode(text).subarray(0, codec === CODECS.ucs2 ? target.length & ~1 : target.length);
    target.set(bytes);
    return bytes.length;
  },

  // The package returns a negative count if the end is 0, and the start is not.
  copy(target, at, start, end) {
    return Math.max(copy.call(this, target, at, start, end), 0);
  },

  indexOf(value, offset, encoding) {
    if (typeof offset === "string") return this.indexOf(value, 0, offset);
    if (typeof value === "number") return Uint8Array.prototype.indexOf.call(this, value & 0xff, offset);

    const wanted = typeof value === "string" ? Buffer.from(value, encoding) : value;
    if (!(wanted instanceof Uint8Array) || codecs.get(encoding) === CODECS.ucs2) return indexOf.call(this, wanted, offset, encoding);
    if (wanted.length === 0) return clamp(offset < 0 ? this.length + offset : offset, this.length);

    for (let at = this.indexOf(wanted[0], offset); at >= 0; at = this.indexOf(wanted[0], at + 1)) {
      let same = 1;
      while (same < wanted.length && this[at + same] === wanted[same]) same++;
      if (same === wanted.length) return at;
    }
    return -1;
  },
});

Buffer.prototype.lastIndexOf = function (value, offset, encoding) {
  if (typeof offset === "string") return this.lastIndexOf(value, undefined, offset);

  const wanted = typeof value === "string" ? Buffer.from(value, encoding) : value;
  if (wanted?.length === 0) return clamp(offset < 0 ? this.length + offset : (offset ?? this.length), this.length);
  return lastIndexOf.call(this, wanted instanceof Uint8Array ? Buffer.from(wanted) : wanted, offset, encoding);
};
Buffer.prototype.toLocaleString = Buffer.prototype.toString;

for (const name of Object.keys(CODECS)) {
  define(Buffer.prototype, {
    [`${name}Slice`](start, end) {
      return Buffer.prototype.toString.call(this, name, start, end);
    },
    [`${name}Write`](text, offset = 0, length = this.length) {
      return Buffer.prototype.write.call(this, text, offset, Math.min(length, this.length), name);
    },
  });
}

for (const name of ["from", "allocUnsafe", "allocUnsafeSlow", "compare"]) addCodes(Buffer, name);
for (const name of Object.keys(Buffer.prototype)) {
  if (/^(read|write.|fill|copy|compare|equals|swap)/.test(name)) addCodes(Buffer.prototype, name);
}
addShortcuts(Buffer);
define(Buffer, { name: "Buffer" });

export const isAscii = (data) => bytesOf(data).every((byte) => byte < 0x80);

export function isUtf8(data) {
  const bytes = bytesOf(data);
  try {
    new TextDecoder("utf-8", { fatal: true }).decode(bytes);
    return true;
  } catch {
    return false;
  }
}

export const SlowBuffer = Buffer.allocUnsafeSlow;
export const atob = (text) => globalThis.atob(text);
export const btoa = (text) => globalThis.btoa(text);
export const { Blob, File } = globalThis;
export { Buffer };
