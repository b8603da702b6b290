// TextEncoder and TextDecoder for UTF-8. The engine's URI functions do the work, because they are
// many times faster than a loop in JavaScript.

export const toBytes = (data) =>
  ArrayBuffer.isView(data)
    ? new Uint8Array(data.buffer, data.byteOffset, data.byteLength)
    : new Uint8Array(data);

export function encode(text) {
  const binary = unescape(encodeURIComponent(String(text).toWellFormed()));
  const bytes = new Uint8Array(binary.length);
  for (let at = 0; at < bytes.length; at++) bytes[at] = binary.charCodeAt(at);
  return bytes;
}

const SEQUENCE = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{1,2}|[\xf0-\xf4][\x80-\xbf]{1,3}|[\x80-\xff]/g;
const UNFINISHED = /([\xc2-\xdf]|[\xe0-\xef][\x80-\xbf]?|[\xf0-\xf4][\x80-\xbf]{0,2})$/;

function tryDecode(binary) {
  try {
    return decodeURIComponent(escape(binary));
  } catch {
    return undefined;
  }
}

globalThis.TextEncoder = class TextEncoder {
  encoding = "utf-8";

  encode(text = "") {
    return encode(text);
  }
};

globalThis.TextDecoder = class TextDecoder {
  encoding = "utf-8";
  #unfinished = "";
  #atStart = true;

  constructor(label = "utf-8", { fatal = false, ignoreBOM = false } = {}) {
    if (!/^utf-?8$/i.test(label)) throw new RangeError(`only UTF-8 is supported, not ${label}`);
    Object.assign(this, { fatal, ignoreBOM });
  }

  decode(data = [], { stream = false } = {}) {
    const bytes = toBytes(data);
    let binary = this.#unfinished;
    // Convert in chunks, because a call cannot take a million arguments.
    for (let at = 0; at < bytes.length; at += 8192)
      binary += String.fromCharCode.apply(null, bytes.subarray(at, at + 8192));
    this.#unfinished = (stream && UNFINISHED.exec(binary.slice(-3))?.[0]) || "";
    binary = binary.slice(0, binary.length - this.#unfinished.length);
    let text = tryDecode(binary);
    if (text === undefined && this.fatal) throw new TypeError("the data is not valid UTF-8");
    text ??= binary.replace(SEQUENCE, (sequence) => tryDecode(sequence) ?? "\ufffd");
    const hasMark = this.#atStart && !this.ignoreBOM && text[0] === "\ufeff";
    this.#atStart = !stream || (this.#atStart && text === "");
    return hasMark ? text.slice(1) : text;
  }
};
