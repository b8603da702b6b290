/** Reads a call's reply as it arrives. */

import { QuorateError, TimedOutError, UnavailableError } from "./errors.js";
import { describe } from "./problems.js";
import type { RoundTrip } from "./round-trip.js";
import { CALL_GRACE_MS, type Request, type Transport } from "./transport.js";
import { fromInline, type Inline } from "./values.js";

/** A call's reply as it arrives. The call starts with the iteration, which can be done once. */
export class ReplyStream implements AsyncIterable<Uint8Array> {
  readonly #chunks: AsyncGenerator<Uint8Array, void>;
  #isRead = false;

  constructor(chunks: AsyncGenerator<Uint8Array, void>) {
    this.#chunks = chunks;
  }

  [Symbol.asyncIterator](): AsyncGenerator<Uint8Array, void> {
    // A second iteration would end at once, and look like a complete reply.
    if (this.#isRead) throw new QuorateError("a reply's stream can be read only once", "invalid");
    this.#isRead = true;
    return this.#chunks;
  }

  /** Iterates over the reply as text in whole characters, with U+FFFD for invalid UTF-8. */
  async *text(): AsyncGenerator<string, void> {
    const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
    for await (const chunk of this) {
      const text = decoder.decode(chunk, { stream: true });
      if (text) yield text;
    }
    const rest = decoder.decode();
    if (rest) yield rest;
  }
}

/** @internal Sends a call, and yields its reply. Nothing is repeated after the first byte. */
export async function* readReply(http: Transport, call: Request): AsyncGenerator<Uint8Array, void> {
  const deadline = performance.now() + (call.timeoutMs ?? http.timeoutMs);
  const waitMs = () => Math.max(deadline - performance.now(), 0) + CALL_GRACE_MS;
  const trip = await http.open({ ...call, headers: { "quorate-reply": "events" } });
  try {
    yield* fromEvents(trip, waitMs);
  } catch (cause) {
    call.signal?.throwIfAborted();
    if (cause instanceof QuorateError) throw cause;
    if (performance.now() >= deadline) {
      throw new TimedOutError("the reply is incomplete: the call's deadline passed", "timeout");
    }
    throw new UnavailableError(`the reply is incomplete: ${describe(cause)}`, "unavailable");
  } finally {
    trip.abandon();
  }
}

async function* fromEvents(trip: RoundTrip, waitMs: () => number) {
  let isDone = false;
  // Reading to the end of the response keeps the connection for the next request.
  for await (const event of trip.events(waitMs)) {
    if (event?.name === "chunk") yield fromInline((event.data as { chunk: Inline }).chunk);
    isDone ||= event?.name === "done";
  }
  if (!isDone) throw new Error("the stream ended early");
}
