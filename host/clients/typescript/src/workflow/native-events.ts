/**
 * Notices when something outside the journal, such as a native timer, steers a handler.
 *
 * A replay cannot repeat that. So the entry that the handler then begins gets a mark, and a later
 * attempt begins nothing new until the handler has asked for the marked entry again.
 */

import type { History } from "./history.js";
import type { Operation } from "./operation.js";

// A native timer may have started before the last result arrived, by at most this long.
const EARLIER_MS_MAX = 60_000;

export class NativeEvents {
  /** Whether a new entry of this attempt has got a mark. */
  hasBegunWork = false;
  readonly #started = performance.now();
  #deliveredAt = this.#started;
  // Whether the handler has not been quiet since it started or got a result.
  #isReacting = true;
  // The operations that such an event began, with the time that this took.
  readonly #marked = new Map<Operation, number>();

  onDelivered(): void {
    this.#isReacting = true;
    this.#deliveredAt = performance.now();
  }

  onQuiet(): void {
    this.#isReacting = false;
  }

  onAsked(operation: Operation, isBesideWaits: boolean): void {
    if (!operation.isWork || this.#isReacting || !isBesideWaits) return;

    const since = Math.max(this.#started, this.#deliveredAt - EARLIER_MS_MAX);
    this.#marked.set(operation, performance.now() - since);
    // One mark stands for all that the handler asks for until it is quiet again.
    this.#isReacting = true;
  }

  /** `history` is given if the journal lacks the entry. */
  onLookedUp(operation: Operation, history?: History): void {
    const waitedMs = this.#marked.get(operation);
    this.#marked.delete(operation);
    if (waitedMs === undefined || !history) return;

    operation.mark = history.mark(operation.name, waitedMs);
    this.hasBegunWork = true;
  }
}
