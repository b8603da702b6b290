/**
 * Stops a handler that goes on with its work after a cancel has interrupted it.
 *
 * Every `catch` block gets a `CancelledError`, also one that is only meant for failed steps, and the
 * steps that follow look like a compensation. The cluster ends that after a minute. A loop that
 * goes on without having recognized the error is stopped at once.
 */

import { onRecognized } from "../copies.js";
import type { CancelledError } from "./api.js";
import { MustPause } from "./failure-mode.js";
import type { Journal } from "./journal.js";
import { OVERDUE } from "./notes.js";
import type { Operation, Wait } from "./operation.js";

export class Overrun {
  // The series of the entries that the handler had asked for when it was interrupted in a loop.
  #series = new Set<string>();

  constructor(
    private readonly task: string,
    private readonly journal: Journal,
  ) {}

  onInterrupted(waits: readonly Wait[], asked: Iterable<Operation>): void {
    if (!waits.some(({ operations }) => operations.some(isNumbered))) return;
    this.#series = new Set([...asked].filter(isNumbered).map(seriesOf));
  }

  /** Notices if the handler tests this error's class. */
  watch(error: CancelledError): void {
    onRecognized(error, "CancelledError", () => this.onAcknowledged());
  }

  /** The handler knows of the cancel, so what it begins may be its compensation. */
  onAcknowledged(): void {
    this.#series.clear();
  }

  /** The error with which the run pauses instead of beginning these operations, if any. */
  refusal(operations: Iterable<Operation>): MustPause | undefined {
    const isOverdue = this.journal.entries.has(OVERDUE);
    if (!isOverdue && this.#series.size === 0) return undefined;

    // A step's next try is no further work.
    const further = [...operations].filter(({ tries }) => tries === 0);
    const next = isOverdue ? further[0] : further.find((it) => this.#series.has(seriesOf(it)));
    if (!next) return undefined;

    const when = isOverdue ? "more than a minute later" : "in the loop that was interrupted";
    const resume = isOverdue ? "if this is its compensation" : "once the code does";
    return new MustPause(
      `the handler went on after its cancel, and would begin "${next.name}" ${when}; a \`catch\` ` +
        `block must throw a \`CancelledError\` again. Run \`quorate task retry ${this.task}\` ` +
        `${resume}, or end the run with \`quorate task cancel ${this.task} --grace 0\``,
      { untilRetry: true },
    );
  }
}

function isNumbered({ name }: Operation): boolean {
  return /\d/.test(name);
}

/** Equal for the entries that one line of a loop makes, such as `mail/1` and `mail/2`. */
function seriesOf({ name, kind, plan, addition }: Operation): string {
  const { capabilities } = (addition?.fields ?? {}) as { capabilities?: string[] };
  return JSON.stringify([name.replace(/\d+/g, "0"), kind, String(plan?.body), capabilities]);
}
