import { invalidType } from "../../guest/errors.js";

/** Returns a view of an argument that is bytes or text. */
export function toBytes(data, encoding, name = "data") {
  if (typeof data === "string") return Buffer.from(data, encoding === "buffer" ? undefined : encoding);
  if (ArrayBuffer.isView(data)) return Buffer.from(data.buffer, data.byteOffset, data.byteLength);
  if (data instanceof ArrayBuffer) return Buffer.from(data);
  throw invalidType(name, "of type string or an instance of Buffer, TypedArray, or DataView");
}

/** Returns a result as a `Buffer`, or as text if it has an encoding. */
export function encoded(bytes, encoding) {
  const buffer = Buffer.from(bytes);
  return Buffer.isEncoding(encoding) ? buffer.toString(encoding) : buffer;
}

export const toArrayBuffer = (bytes) => new Uint8Array(bytes).buffer;
export const toInteger = (bytes) => BigInt(`0x0${Buffer.from(bytes).toString("hex")}`);

/** Big-endian, in as few bytes as possible or in `length` of them. */
export function fromInteger(integer, length = 0) {
  const digits = integer.toString(16);
  return Buffer.from(digits.padStart(Math.max(2 * length, digits.length + (digits.length % 2)), "0"), "hex");
}

/** Returns the form of a function that reports to a callback, its last argument. */
export function withCallback(compute) {
  return (...args) => {
    const callback = args.pop();
    if (typeof callback !== "function") throw invalidType("callback", "of type function");

    const report = (...outcome) => process.nextTick(callback, ...outcome);
    new Promise((resolve) => resolve(compute(...args))).then((result) => report(null, result), report);
  };
}
