// The text streams that the engine lacks. Clients of model APIs parse server-sent events with them.

function mapping(convert, finish) {
  const send = (controller, part) => void (part.length > 0 && controller.enqueue(part));
  const { readable, writable } = new TransformStream({
    transform: (chunk, controller) => send(controller, convert(chunk)),
    flush: (controller) => send(controller, finish()),
  });
  return { readable, writable };
}

globalThis.TextDecoderStream ??= class TextDecoderStream {
  constructor(label, options) {
    const decoder = new TextDecoder(label, options);
    Object.assign(this, mapping((bytes) => decoder.decode(bytes, { stream: true }), () => decoder.decode()));
  }
};

globalThis.TextEncoderStream ??= class TextEncoderStream {
  constructor() {
    const encoder = new TextEncoder();
    // The first half of a surrogate pair waits for the next chunk.
    let held = "";
    const convert = (chunk) => {
      const text = held + chunk;
      held = /[\ud800-\udbff]$/.test(text) ? text.slice(-1) : "";
      return encoder.encode(text.slice(0, text.length - held.length));
    };
    Object.assign(this, mapping(convert, () => encoder.encode(held)));
  }
};
