// What the engine's streams lack: the asynchronous context, abort signals, and the text streams.

import { context, runIn } from "../context.js";
import { define } from "../define.js";
import { wrapConstructor } from "./corrections.js";
import { install } from "./events.js";

const CALLBACKS = ["start", "pull", "cancel", "write", "close", "abort", "transform", "flush"];

// The engine calls a stream's callbacks from its own promises, which carry no context. The code in them
// belongs to the job that has made the stream.
function inContext(source) {
  const values = context.current;
  if (values === undefined || typeof source !== "object" || source === null) return source;

  const bound = Object.create(source);
  for (const name of CALLBACKS) {
    const callback = source[name];
    if (typeof callback === "function") define(bound, { [name]: (...args) => runIn(values, Reflect.apply, callback, source, args) });
  }
  return bound;
}

for (const name of ["ReadableStream", "TransformStream", "WritableStream"]) {
  wrapConstructor(name, (create, source, ...strategies) => create(inContext(source), ...strategies));
}

define(ReadableStream, {
  from(iterable) {
    const iterator = iterable[Symbol.asyncIterator]?.() ?? iterable[Symbol.iterator]();
    async function pull(controller) {
      const { done, value } = await iterator.next();
      if (done) controller.close();
      else controller.enqueue(await value);
    }
    return new ReadableStream({ pull, cancel: (reason) => iterator.return?.(reason) }, { highWaterMark: 0 });
  },
});

// The engine takes no signal of abort.js. An error in the source makes it abort the destination.
function abortable(source, { signal, preventCancel }) {
  const reader = source.getReader();
  let onAbort;
  const release = () => signal.removeEventListener("abort", onAbort);

  function start(controller) {
    onAbort = () => {
      controller.error(signal.reason);
      if (!preventCancel) reader.cancel(signal.reason).catch(() => undefined);
    };
    if (signal.aborted) onAbort();
    else signal.addEventListener("abort", onAbort);
    reader.closed.then(release, release);
  }

  async function pull(controller) {
    const { done, value } = await reader.read();
    if (done) controller.close();
    else controller.enqueue(value);
  }
  return new ReadableStream({ start, pull, cancel: (reason) => reader.cancel(reason) }, { highWaterMark: 0 });
}

for (const name of ["pipeTo", "pipeThrough"]) {
  const pipe = ReadableStream.prototype[name];
  ReadableStream.prototype[name] = function (destination, options) {
    const { signal, ...others } = options ?? {};
    return pipe.call(signal ? abortable(this, options) : this, destination, others);
  };
}

class Mapping {
  #stream;

  constructor(convert, finish) {
    const send = (controller, part) => void (part.length > 0 && controller.enqueue(part));
    this.#stream = new TransformStream({
      transform: (chunk, controller) => send(controller, convert(chunk)),
      flush: (controller) => send(controller, finish()),
    });
  }

  get readable() {
    return this.#stream.readable;
  }

  get writable() {
    return this.#stream.writable;
  }
}

class TextDecoderStream extends Mapping {
  constructor(label, options) {
    const decoder = new TextDecoder(label, options);
    super((bytes) => decoder.decode(bytes, { stream: true }), () => decoder.decode());
    define(this, { encoding: decoder.encoding, fatal: decoder.fatal, ignoreBOM: decoder.ignoreBOM });
  }
}

class TextEncoderStream extends Mapping {
  constructor() {
    const encoder = new TextEncoder();
    // The first half of a surrogate pair waits for the next chunk.
    let held = "";
    const convert = (chunk) => {
      const text = held + chunk;
      held = /[\ud800-\udbff]$/.test(text) ? text.slice(-1) : "";
      return encoder.encode(text.slice(0, text.length - held.length));
    };

    super(convert, () => encoder.encode(held));
    define(this, { encoding: encoder.encoding });
  }
}

install({ TextDecoderStream, TextEncoderStream });
