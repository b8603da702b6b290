// A codec's `process` takes a chunk and a flush mode, and returns the output so far as a list of buffers.

import { decompress } from "brotli/decompress.js";
import * as pako from "pako";

import sandbox from "sandbox";

import { checkInteger, withCode } from "../../guest/errors.js";

const { Z_BUF_ERROR, Z_FINISH, Z_NEED_DICT, Z_OK, Z_STREAM_END } = pako;
const OUTPUT_BYTES = 16 << 10;
const GZIP_MAGIC = 0x1f;
// What each container adds to the window's size in bits, in zlib's way of choosing one.
const CONTAINERS = { zlib: (bits) => bits, raw: (bits) => -bits, gzip: (bits) => bits + 16, any: (bits) => bits + 32 };

function failure(errno, message) {
  return Object.assign(new Error(message), { errno, code: sandbox.shapes.zlib.constants.codes[errno] });
}

class Zlib {
  stream = new pako.ZStream();
  bytesLeft;

  constructor({ maxOutputLength = Infinity }) {
    this.bytesLeft = maxOutputLength;
  }

  // Calls `step` until the input is used up and the output is not full.
  run(chunk, step) {
    const parts = [];
    Object.assign(this.stream, { input: chunk, next_in: 0, avail_in: chunk.length });

    for (let goesOn = true; goesOn; ) {
      Object.assign(this.stream, { output: new Uint8Array(OUTPUT_BYTES), next_out: 0, avail_out: OUTPUT_BYTES });
      goesOn = step() || this.stream.avail_out === 0;
      if (this.stream.next_out > 0) parts.push(Buffer.from(this.stream.output.buffer, 0, this.stream.next_out));

      this.bytesLeft -= this.stream.next_out;
      if (this.bytesLeft < 0) throw withCode("ERR_BUFFER_TOO_LARGE", new RangeError("Cannot create a Buffer larger than maxOutputLength"));
    }
    return parts;
  }
}

export class Deflater extends Zlib {
  constructor(container, options) {
    super(options);
    const { level = -1, windowBits = 15, memLevel = 8, strategy = 0, dictionary } = options;
    checkInteger("options.level", level, -1, 9);
    checkInteger("options.windowBits", windowBits, 8, 15);
    checkInteger("options.memLevel", memLevel, 1, 9);
    checkInteger("options.strategy", strategy, 0, 4);

    // Without the legacy hash, the output has the same bytes as that of Node.js.
    pako.zlibDeflateInit2(this.stream, level, 8, CONTAINERS[container](Math.max(windowBits, 9)), memLevel, strategy, false);
    if (dictionary) pako.zlibDeflateSetDictionary(this.stream, dictionary);
  }

  process(chunk, flush) {
    return this.run(chunk, () => void pako.zlibDeflate(this.stream, flush));
  }
}

export class Inflater extends Zlib {
  #dictionary;
  #mayRepeat;
  #hasEnded = false;

  constructor(container, options) {
    super(options);
    this.#dictionary = options.dictionary;
    this.#mayRepeat = container === "gzip" || container === "any";

    pako.zlibInflateInit2(this.stream, CONTAINERS[container](options.windowBits || 15));
    if (container === "raw" && this.#dictionary) pako.zlibInflateSetDictionary(this.stream, this.#dictionary);
  }

  process(chunk, flush) {
    const parts = this.run(chunk, () => this.#step());
    if (flush === Z_FINISH && !this.#hasEnded) throw failure(Z_BUF_ERROR, "unexpected end of file");
    return parts;
  }

  // Returns whether there is more to do.
  #step() {
    const { stream } = this;
    if (this.#hasEnded) {
      // A gzip file may have several members. Anything else after the end is ignored.
      if (!this.#mayRepeat || stream.avail_in === 0 || stream.input[stream.next_in] !== GZIP_MAGIC) return false;
      pako.zlibInflateReset(stream);
    }

    const status = pako.zlibInflate(stream, pako.Z_SYNC_FLUSH);
    this.#hasEnded = status === Z_STREAM_END;
    if (status === Z_NEED_DICT) {
      if (!this.#dictionary) throw failure(status, "Missing dictionary");
      if (pako.zlibInflateSetDictionary(stream, this.#dictionary) !== Z_OK) throw failure(status, "Bad dictionary");
      return true;
    }

    if (status < 0 && status !== Z_BUF_ERROR) throw failure(status, stream.msg);
    return this.#hasEnded && stream.avail_in > 0;
  }
}

/** The package decodes only a whole input, so all output comes at the end. */
export class BrotliDecoder {
  #chunks = [];

  process(chunk, flush, isLast) {
    this.#chunks.push(chunk);
    if (!isLast) return [];

    const whole = Buffer.concat(this.#chunks);
    return whole.length === 0 && flush !== Z_FINISH ? [] : [Buffer.from(decompress(whole))];
  }
}
