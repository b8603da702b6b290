import readline from "node:readline";
import { PassThrough, Readable, Transform, Writable } from "node:stream";
import { json, text } from "node:stream/consumers";
import { pipeline } from "node:stream/promises";

import { collect } from "../observe.js";

export function pipelines({ see, fails }) {
  see(async () => {
    const written = [];
    const upper = new Transform({
      transform: (chunk, _, done) => done(null, String(chunk).toUpperCase()),
    });
    const sink = new Writable({ write: (chunk, _, done) => done(null, written.push(chunk)) });
    await pipeline(Readable.from(["a", "é"]), upper, sink);
    return [written, sink.writableFinished];
  });
  see(() => {
    const stream = new PassThrough({ highWaterMark: 2 });
    return [stream.write("a"), stream.write("bcd"), stream.read()];
  });
  see(() =>
    Readable.from([1, 2, 3])
      .map((it) => it * 2)
      .filter((it) => it > 2)
      .toArray(),
  );
  fails(() => pipeline(new Readable().destroy(new RangeError()), new PassThrough()));
}

export function conversions({ see }) {
  see(() => text(Readable.from([Buffer.of(0xc3), Buffer.of(0xa9)])));
  see(() => json(Readable.fromWeb(new Response('{"a": 1}').body)));
  see(() => new Response(Readable.toWeb(Readable.from([Buffer.from("web")]))).text());
  see(() => collect(readline.createInterface({ input: Readable.from(["a\r\nb", "c\n"]) })));
}
