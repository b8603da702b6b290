/** Runs a handler's generator, or reads its async iterable. */

import { Readable } from "node:stream";
import { setImmediate } from "node:timers/promises";
import { types } from "node:util";

import { checkSize, encode } from "../values.js";
import type { Attempt } from "./attempt.js";

// Commands leave at the end of a turn of the event loop, which a generator may block. So its first
// parts, and those that follow a slow one, are sent before it is asked for the next.
const URGENT_PARTS = 4;
// After this many bytes, a call's generator asks whether its reader keeps up.
const WINDOW_BYTES = 256 << 10;
// The time for which a generator may run before it yields to the event loop.
const SLICE_MS = 10;

type Parts = Generator<unknown, unknown> | AsyncIterable<unknown>;

/** Whether a handler's value is streamed. Arrays and other plain iterables are JSON. */
export function isStreamed(value: unknown): value is Parts {
  if (typeof value !== "object" || value === null) return false;
  return types.isGeneratorObject(value) || Symbol.asyncIterator in value;
}

/** Writes every part to the output. Closes the generator if the job is cancelled or a part is bad. */
export async function drain(parts: Parts, { port, abort: { signal } }: Attempt): Promise<void> {
  const iterator = Symbol.asyncIterator in parts ? parts[Symbol.asyncIterator]() : parts;
  let closing: Promise<unknown> | undefined;
  const close = () => {
    // The iterator of a stream would first wait for more data.
    if (parts instanceof Readable) parts.destroy();
    closing ??= (async () => iterator.return?.(undefined))().catch(() => undefined);
  };
  signal.addEventListener("abort", close);

  let urgent = URGENT_PARTS;
  let yieldedAt = performance.now();
  let askedAt = yieldedAt;
  let bytes = 0;
  let windowEnd = WINDOW_BYTES;
  try {
    for (;;) {
      signal.throwIfAborted();
      const { value, done } = await iterator.next();
      signal.throwIfAborted();

      // In the sandbox, each reading of the clock is a call to the host.
      const now = performance.now();
      if (now - askedAt >= SLICE_MS) urgent = URGENT_PARTS;
      askedAt = now;

      const part = encodePart(value);
      bytes += part.byteLength;
      checkSize(bytes);
      if (part.byteLength > 0) port.send({ output: port.attach(part) });
      if (done) return;

      if (urgent-- > 0) port.flush();
      if (bytes >= windowEnd) {
        windowEnd = bytes + WINDOW_BYTES;
        await port.hold(port.request((request) => ({ await_space: request })));
      } else if (now - yieldedAt >= SLICE_MS) {
        await port.hold(setImmediate());
        yieldedAt = performance.now();
      }
    }
  } catch (error) {
    close();
    await closing;
    throw error;
  } finally {
    signal.removeEventListener("abort", close);
  }
}

function encodePart(value: unknown): Uint8Array {
  const { data, contentType } = encode(value);
  return contentType === "application/json" ? Buffer.concat([data, Buffer.from("\n")]) : data;
}
