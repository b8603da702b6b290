import { Readable } from "node:stream";
import { promisify } from "node:util";
import zlib from "node:zlib";

import { collect } from "../observe.js";

export function deflate({ see, fails, sample }) {
  sample(
    (random) => [random.bytes()],
    (bytes) => [
      zlib.gunzipSync(zlib.gzipSync(bytes)),
      zlib.unzipSync(zlib.deflateSync(bytes, { level: 9 })),
      zlib.inflateRawSync(zlib.deflateRawSync(bytes)),
    ],
  );
  see(() => promisify(zlib.inflate)(Buffer.from("789ccb48cdc9c90700062c0215", "hex")));
  see(async () => {
    const unpacked = Readable.from(["a", "é"]).pipe(zlib.createGzip()).pipe(zlib.createGunzip());
    return Buffer.concat(await collect(unpacked));
  });
  see(() => zlib.crc32("text"));
  fails(() => zlib.gunzipSync(Buffer.from("not compressed")));
}

export function brotli({ see }) {
  see(() => zlib.brotliDecompressSync(zlib.brotliCompressSync("text")));
}

export function webStreams({ see }) {
  for (const format of ["gzip", "deflate", "deflate-raw"]) {
    see(() => {
      const packed = new Response("grüß dich").body.pipeThrough(new CompressionStream(format));
      return new Response(packed.pipeThrough(new DecompressionStream(format))).text();
    });
  }
}
