/** Polls for work, and asks the node to push further work down the same response. */

import { describe, foreignAnswer } from "../problems.js";
import type { RoundTrip } from "../round-trip.js";
import { hasShape } from "../shape.js";
import type { Request, Transport } from "../transport.js";
import { WORK, type Work } from "./protocol.js";

// The time for which a response stays open. A proxy that buffers it delays the work by as much, so
// a short one comes first.
const PUSH_MS = 500;
const PROBE_MS = 100;
// A shorter response may arrive in one piece without any proxy.
const CONCLUSIVE_MS = 50;
// The time of plain polling after a buffered response, which grows with each one in a row.
const PAUSE_MS = 1_000;
const PAUSE_MS_MAX = 600_000;
// A response that is silent for this much longer has lost its node.
const END_GRACE_MS = 5_000;

export class Poller {
  #pushMs = PROBE_MS;
  #pauseMs = PAUSE_MS;
  #pausedUntil = 0;

  constructor(private readonly http: Transport) {}

  /** Sends one exchange, and passes its work to `accept` as it arrives. */
  async poll(
    request: Request,
    body: object,
    accept: (work: Work) => void,
    { mayPush }: { mayPush: boolean },
  ): Promise<void> {
    const wantsPush = mayPush && performance.now() >= this.#pausedUntil;
    const headers = wantsPush ? { "quorate-push-ms": String(this.#pushMs) } : undefined;
    const work = await this.http.jsonOrEvents<Work>(
      { ...request, headers, shape: WORK },
      body,
      (trip) => this.#readPushed(trip, accept),
    );
    if (work) accept(work);
  }

  /** Throws only before the first work, because the transport would repeat an outdated `holding`. */
  async #readPushed(trip: RoundTrip, accept: (work: Work) => void): Promise<void> {
    let firstAt: number | undefined;
    try {
      for await (const event of trip.events(() => this.#pushMs + END_GRACE_MS)) {
        if (event?.name === "work") {
          if (!hasShape(event.data, WORK)) break;
          accept(event.data as Work);
          firstAt ??= performance.now();
        } else if (event?.name === "end" && firstAt !== undefined) {
          this.#onEnd((event.data as { open_ms: number }).open_ms, performance.now() - firstAt);
        }
      }
    } catch (error) {
      // A lasting error also fails the next exchange, with its own status.
      if (firstAt === undefined) throw foreignAnswer(200, describe(error));
    } finally {
      trip.abandon();
    }

    if (firstAt === undefined) throw foreignAnswer(200, "an event stream without work");
  }

  /** Compares the time over which the node sent the events with that over which they arrived. */
  #onEnd(sentMs: number, receivedMs: number): void {
    if (sentMs < CONCLUSIVE_MS) return;

    if (receivedMs >= sentMs / 4) {
      this.#pushMs = PUSH_MS;
      this.#pauseMs = PAUSE_MS;
    } else {
      this.#pushMs = PROBE_MS;
      this.#pausedUntil = performance.now() + this.#pauseMs;
      this.#pauseMs = Math.min(this.#pauseMs * 4, PAUSE_MS_MAX);
    }
  }
}
