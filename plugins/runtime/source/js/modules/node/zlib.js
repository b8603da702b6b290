import { Transform } from "node:stream";

import sandbox from "sandbox";

import { invalidType } from "../../guest/errors.js";
import { BrotliDecoder, Deflater, Inflater } from "../zlib/codecs.js";

// Older packages look for these here, and not among the `constants`.
export const { Z_BEST_COMPRESSION, Z_BEST_SPEED, Z_DEFAULT_COMPRESSION } = sandbox.shapes.zlib.constants.constants;
export const { Z_FINISH, Z_FULL_FLUSH, Z_NO_FLUSH, Z_SYNC_FLUSH } = sandbox.shapes.zlib.constants.constants;

const NOTHING = new Uint8Array();

function toBytes(data) {
  if (ArrayBuffer.isView(data)) return new Uint8Array(data.buffer, data.byteOffset, data.byteLength);
  if (typeof data === "string" || data instanceof ArrayBuffer) return Buffer.from(data);
  throw invalidType("buffer", "of type string or an instance of Buffer, TypedArray, DataView, or ArrayBuffer");
}

class ZlibStream extends Transform {
  bytesWritten = 0;
  #codec;
  #options;
  // The mode of each empty chunk that `flush` has written.
  #flushes = new WeakMap();

  constructor(codec, options) {
    super({ highWaterMark: options.highWaterMark });
    this.#codec = codec;
    this.#options = options;
  }

  flush(mode, callback) {
    if (typeof mode === "function") return this.flush(undefined, mode);
    if (this.writableEnded) return void (callback && process.nextTick(callback));

    const marker = Buffer.alloc(0);
    this.#flushes.set(marker, mode ?? Z_FULL_FLUSH);
    this.write(marker, callback);
  }

  close(callback) {
    if (callback) this.once("close", callback);
    this.destroy();
  }

  _transform(chunk, encoding, done) {
    this.bytesWritten += chunk.length;
    this.#process(done, chunk, this.#flushes.get(chunk) ?? this.#options.flush ?? Z_NO_FLUSH, false);
  }

  _flush(done) {
    this.#process(done, NOTHING, this.#options.finishFlush ?? Z_FINISH, true);
  }

  #process(done, ...args) {
    let parts;
    try {
      parts = this.#codec.process(...args);
    } catch (error) {
      return done(error);
    }

    for (const part of parts) this.push(part);
    done();
  }
}

// Returns a format's stream class, its factory, and its functions with and without a callback.
function formsOf(createCodec) {
  class Stream extends ZlibStream {
    constructor(options) {
      super(createCodec(options ?? {}), options ?? {});
    }
  }

  const sync = (data, options) => Buffer.concat(createCodec(options ?? {}).process(toBytes(data), options?.finishFlush ?? Z_FINISH, true));

  function withCallback(data, ...rest) {
    const callback = rest.pop();
    const bytes = toBytes(data);
    setImmediate(() => {
      let result;
      try {
        result = sync(bytes, rest[0]);
      } catch (error) {
        return callback(error);
      }
      callback(null, result);
    });
  }
  return [Stream, (options) => new Stream(options), withCallback, sync];
}

const deflating = (container) => formsOf((options) => new Deflater(container, options));
const inflating = (container) => formsOf((options) => new Inflater(container, options));

export const [Deflate, createDeflate, deflate, deflateSync] = deflating("zlib");
export const [DeflateRaw, createDeflateRaw, deflateRaw, deflateRawSync] = deflating("raw");
export const [Gzip, createGzip, gzip, gzipSync] = deflating("gzip");
export const [Inflate, createInflate, inflate, inflateSync] = inflating("zlib");
export const [InflateRaw, createInflateRaw, inflateRaw, inflateRawSync] = inflating("raw");
export const [Gunzip, createGunzip, gunzip, gunzipSync] = inflating("gzip");
export const [Unzip, createUnzip, unzip, unzipSync] = inflating("any");
export const [BrotliDecompress, createBrotliDecompress, brotliDecompress, brotliDecompressSync] = formsOf(() => new BrotliDecoder());

const CRC_TABLE = Int32Array.from({ length: 256 }, (_, byte) => {
  let remainder = byte;
  for (let bit = 0; bit < 8; bit++) remainder = remainder & 1 ? 0xedb88320 ^ (remainder >>> 1) : remainder >>> 1;
  return remainder;
});

export function crc32(data, start = 0) {
  return ~toBytes(data).reduce((crc, byte) => CRC_TABLE[(crc ^ byte) & 0xff] ^ (crc >>> 8), ~start) >>> 0;
}
