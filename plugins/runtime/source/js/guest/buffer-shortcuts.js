// Short paths through the methods of `Buffer` that a database's driver calls dozens of times for each query.
//
// The engine has no JIT, so the general methods spend most of their time on their arguments. A shortcut
// takes only the usual, valid arguments, and leaves all others to the general method, with its errors.

const { setPrototypeOf } = Object;
const { set, subarray } = Uint8Array.prototype;
const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

// `>>> 0` leaves only an unsigned 32-bit integer as it is.
const isRange = (start, end, length) =>
  typeof start === "number" && typeof end === "number" && start >>> 0 === start && end >>> 0 === end && start <= end && end <= length;

function staticShortcuts({ allocUnsafe, byteLength, concat, from, prototype }) {
  return {
    from(value, start, length) {
      if (typeof value === "string" && (start === undefined || start === "utf8")) return setPrototypeOf(encoder.encode(value), prototype);

      const isView = value instanceof ArrayBuffer && typeof start === "number" && isRange(length, length, value.byteLength - start);
      if (!isView || start >>> 0 !== start) return from(value, start, length);
      return setPrototypeOf(new Uint8Array(value, start, length), prototype);
    },

    allocUnsafe(size) {
      if (typeof size !== "number" || (size & 0xffffff) !== size) return allocUnsafe(size);
      return setPrototypeOf(new Uint8Array(size), prototype);
    },

    byteLength(value, encoding) {
      if (typeof value !== "string" || encoding !== undefined) return byteLength(value, encoding);
      return encoder.encode(value).length;
    },

    concat(parts, length) {
      if (length !== undefined || !Array.isArray(parts)) return concat(parts, length);

      let total = 0;
      for (let index = 0; index < parts.length; index++) {
        if (!(parts[index] instanceof Uint8Array)) return concat(parts);
        total += parts[index].length;
      }

      const whole = new Uint8Array(total);
      for (let index = 0, at = 0; index < parts.length; at += parts[index++].length) whole.set(parts[index], at);
      return setPrototypeOf(whole, prototype);
    },
  };
}

function methodShortcuts(prototype) {
  const { copy, readInt16BE, readInt32BE, readUInt32BE, toString, write, writeInt32BE } = prototype;

  function view(start = 0, end = this.length) {
    if (!isRange(start, end, this.length)) return setPrototypeOf(subarray.call(this, start, end), prototype);
    return setPrototypeOf(new Uint8Array(this.buffer, this.byteOffset + start, end - start), prototype);
  }

  return {
    slice: view,
    subarray: view,

    copy(target, at = 0, start = 0, end = this.length) {
      const isUsual = target instanceof Uint8Array && isRange(start, end, this.length) && isRange(at, at, target.length - (end - start));
      if (!isUsual) return copy.call(this, target, at, start, end);

      set.call(target, new Uint8Array(this.buffer, this.byteOffset + start, end - start), at);
      return end - start;
    },

    toString(encoding = "utf8", start = 0, end = this.length) {
      const isUsual = (encoding === "utf8" || encoding === "utf-8") && isRange(start, end, this.length);
      if (!isUsual) return toString.call(this, encoding, start, end);
      return decoder.decode(new Uint8Array(this.buffer, this.byteOffset + start, end - start));
    },

    write(text, offset, encoding = "utf8") {
      const { length } = this;
      const isUsual = typeof text === "string" && (encoding === "utf8" || encoding === "utf-8") && isRange(offset, length, length);
      if (!isUsual || arguments.length > 3) return write.apply(this, arguments);
      return encoder.encodeInto(text, new Uint8Array(this.buffer, this.byteOffset + offset, length - offset)).written;
    },

    // A typed array has no element at a fraction, or beyond its ends.
    readInt16BE(at) {
      if (typeof at !== "number" || at < 0 || this[at + 1] === undefined) return readInt16BE.call(this, at);
      return ((this[at] << 24) >> 16) | this[at + 1];
    },

    readInt32BE(at) {
      if (typeof at !== "number" || at < 0 || this[at + 3] === undefined) return readInt32BE.call(this, at);
      return (this[at] << 24) | (this[at + 1] << 16) | (this[at + 2] << 8) | this[at + 3];
    },

    readUInt32BE(at) {
      if (typeof at !== "number" || at < 0 || this[at + 3] === undefined) return readUInt32BE.call(this, at);
      return ((this[at] << 24) | (this[at + 1] << 16) | (this[at + 2] << 8) | this[at + 3]) >>> 0;
    },

    writeInt32BE(value, at) {
      const isUsual = typeof value === "number" && (value | 0) === value && typeof at === "number" && at >= 0 && this[at + 3] !== undefined;
      if (!isUsual) return writeInt32BE.call(this, value, at);

      this[at] = value >> 24;
      this[at + 1] = value >> 16;
      this[at + 2] = value >> 8;
      this[at + 3] = value;
      return at + 4;
    },
  };
}

export function addShortcuts(Buffer) {
  Object.assign(Buffer, staticShortcuts(Buffer));
  Object.assign(Buffer.prototype, methodShortcuts(Buffer.prototype));
}
