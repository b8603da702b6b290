// The package `readable-stream` is the code of Node.js, without its adapters for the web's streams.

import Stream from "readable-stream/lib/stream.js";

export const { addAbortSignal, compose, destroy, Duplex, finished, getDefaultHighWaterMark, isDisturbed, isErrored, isReadable } = Stream;
export const { PassThrough, pipeline, promises, Readable, setDefaultHighWaterMark, Transform, Writable } = Stream;

function readingFrom(web) {
  const reader = web.getReader();
  return {
    read() {
      reader.read().then(({ done, value }) => this.push(done ? null : value), (error) => this.destroy(error));
    },
    close: (error) => reader.cancel(error ?? undefined),
  };
}

function writingTo(web) {
  const writer = web.getWriter();
  return {
    write: (chunk, encoding, done) => void writer.write(chunk).then(() => done(), done),
    final: (done) => void writer.close().then(() => done(), done),
    close: (error) => writer.abort(error ?? undefined),
  };
}

function fromWeb(Class, options, ...sides) {
  const destroy = (error, done) => Promise.allSettled(sides.map(({ close }) => close(error))).then(() => done(error));
  return new Class(Object.assign({}, options, ...sides, { destroy }));
}

Readable.fromWeb = (web, options) => fromWeb(Readable, options, readingFrom(web));
Writable.fromWeb = (web, options) => fromWeb(Writable, options, writingTo(web));
Duplex.fromWeb = ({ readable, writable }, options) => fromWeb(Duplex, options, readingFrom(readable), writingTo(writable));

Readable.toWeb = (readable) => {
  let isCancelled = false;
  const isBytes = !readable.readableObjectMode;

  function start(controller) {
    readable.pause().on("data", (chunk) => {
      if (isCancelled) return;
      controller.enqueue(isBytes && Buffer.isBuffer(chunk) ? new Uint8Array(chunk) : chunk);
      if (controller.desiredSize <= 0) readable.pause();
    });
    finished(readable, { writable: false }, (error) => {
      if (error) controller.error(error);
      else if (!isCancelled) controller.close();
    });
  }

  function cancel(reason) {
    isCancelled = true;
    readable.destroy(reason);
  }
  return new ReadableStream({ start, pull: () => void readable.resume(), cancel });
};

Writable.toWeb = (writable) => {
  const settled = (begin) => new Promise((resolve, reject) => begin((error) => (error ? reject(error) : resolve())));
  return new WritableStream({
    start: (controller) => void writable.on("error", (error) => controller.error(error)),
    write: (chunk) => settled((done) => writable.write(chunk, done)),
    close: () => settled((done) => writable.end(done)),
    abort: (reason) => void writable.destroy(reason),
  });
};

Duplex.toWeb = (duplex) => ({ readable: Readable.toWeb(duplex), writable: Writable.toWeb(duplex) });

export { Stream };
export default Stream;
