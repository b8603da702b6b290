import { StringDecoder as Portable } from "string_decoder/";

const toUrlAlphabet = (text) => text.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
const asBuffer = (data) => (ArrayBuffer.isView(data) ? Buffer.from(data.buffer, data.byteOffset, data.byteLength) : data);

// Older packages call this without `new`. The package takes only a `Buffer`, and lacks base64url.
export function StringDecoder(encoding) {
  const isUrlSafe = encoding?.toLowerCase() === "base64url";
  const decoder = new Portable(isUrlSafe ? "base64" : encoding);
  const convert = isUrlSafe ? toUrlAlphabet : String;

  this.encoding = isUrlSafe ? "base64url" : decoder.encoding;
  Object.defineProperty(this, "_decode", { value: (method, data) => (typeof data === "string" ? data : convert(decoder[method](asBuffer(data)))) });
}

StringDecoder.prototype.write = function (data) {
  return this._decode("write", data);
};

StringDecoder.prototype.end = function (data) {
  return this._decode("end", data);
};
