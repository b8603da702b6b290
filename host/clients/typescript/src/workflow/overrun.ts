/**
 * Stops a handler that goes on with its loop after a cancel has interrupted it.
 *
 * Every `catch` block gets a `CancelledError`, also one that is only meant for failed steps, and the
 * steps that follow look like a compensation. The cluster ends that after a minute. A loop that
 * goes on without having recognized the error is stopped at once.
 */

import { onRecognized } from "../copies.js";
import { libraryError } from "../permanence.js";
import type { Attempt } from "../worker/attempt.js";
import type { CancelledError } from "./api.js";
import type { Operation } from "./operation.js";
import type { Wait } from "./waits.js";

export class Overrun {
  // The series of the entries that the handler had asked for when it was interrupted in a loop.
  #series = new Set<string>();
  // The further entries of those series, until they have been compared with the journal.
  #suspects: Operation[] = [];

  constructor(private readonly attempt: Attempt) {}

  onInterrupted(wait: Wait, error: CancelledError, asked: readonly Operation[]): void {
    onRecognized(error, "CancelledError", () => this.onAcknowledged());
    if (this.#series.size > 0 || !wait.operations.some(isNumbered)) return;
    this.#series = new Set(asked.filter(isNumbered).map(seriesOf));
  }

  /** The handler knows of the cancel, so what it begins may be its compensation. */
  onAcknowledged(): void {
    this.#series.clear();
    this.#suspects = [];
  }

  onAsked(operation: Operation): void {
    if (this.#series.size === 0 || !operation.isWork) return;
    if (this.#series.has(seriesOf(operation))) this.#suspects.push(operation);
  }

  /** Call this before anything may begin. If it returns a promise, await that first. */
  check(): Promise<void> | undefined {
    return this.#suspects.length > 0 ? this.#refuseNew(this.#suspects.splice(0)) : undefined;
  }

  async #refuseNew(suspects: readonly Operation[]): Promise<void> {
    const { port, facts } = this.attempt;
    // The end of the lease reaches the handler through its waits.
    const journal = await port.request((request) => ({ inspect: { request } })).catch(() => undefined);
    const next = journal && suspects.find(({ name }) => !Object.hasOwn(journal.entries ?? {}, name));
    if (!next) return;

    const summary =
      `the handler went on after its cancel, and would begin "${next.name}" in the loop that was ` +
      "interrupted; a `catch` block must throw a `CancelledError` again. Run " +
      `\`quorate task retry ${facts.id}\` once the code does, or end the run with ` +
      `\`quorate task cancel ${facts.id} --grace 0\``;
    this.attempt.fail(libraryError(summary), { kind: "after_effect", summary });
  }
}

function isNumbered({ name }: Operation): boolean {
  return /\d/.test(name);
}

/** Equal for the entries that one line of a loop makes, such as `mail/1` and `mail/2`. */
function seriesOf({ name, kind, request }: Operation): string {
  const { plan, capabilities } = request;
  return JSON.stringify([name.replace(/\d+/g, "0"), kind, String(plan?.body), capabilities]);
}
