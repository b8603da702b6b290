/** Runs a handler's generator, or reads its async iterable. */

import { Readable } from "node:stream";
import { setImmediate } from "node:timers/promises";
import { types } from "node:util";

import { waitAtMost } from "../time.js";
import { encode } from "../values.js";
import type { Output } from "./output.js";

// Nothing is sent while a generator blocks the event loop. So the worker waits for the delivery of
// the first parts, and of those that follow a blocking step, before it asks for the next part.
const AWAITED_PARTS = 4;
const DELIVERY_WAIT_MS = 200;
// The time for which a generator may run before it yields to the event loop.
const SLICE_MS = 10;

type Parts = Generator<unknown, unknown> | AsyncIterable<unknown>;

/** Whether a handler's value is streamed. Arrays and other plain iterables are JSON. */
export function isStreamed(value: unknown): value is Parts {
  if (typeof value !== "object" || value === null) return false;
  return types.isGeneratorObject(value) || Symbol.asyncIterator in value;
}

/** Writes every part to `output`. Closes the generator if the job is cancelled or a part is bad. */
export async function drain(parts: Parts, output: Output, signal: AbortSignal): Promise<void> {
  const iterator = Symbol.asyncIterator in parts ? parts[Symbol.asyncIterator]() : parts;
  let closing: Promise<unknown> | undefined;
  const close = () => {
    // The iterator of a stream would first wait for more data.
    if (parts instanceof Readable) parts.destroy();
    closing ??= (async () => iterator.return?.(undefined))().catch(() => undefined);
  };
  signal.addEventListener("abort", close);
  try {
    for (let awaited = AWAITED_PARTS, yieldedAt = performance.now(); ;) {
      signal.throwIfAborted();
      const started = performance.now();
      const pending = iterator.next();
      if (performance.now() - started >= SLICE_MS) awaited = AWAITED_PARTS;
      const { value, done } = await pending;
      signal.throwIfAborted();
      await output.write(encodePart(value));
      if (done) return;
      if (awaited-- > 0) await waitAtMost(DELIVERY_WAIT_MS, output.flush());
      if (performance.now() - yieldedAt < SLICE_MS) continue;
      await setImmediate();
      yieldedAt = performance.now();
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
