/** Warnings about what is accepted, but probably mistaken. */

export type Warn = (text: string) => void;

// A warning may quote the program's data, so the texts are unbounded. At this number, which is
// more than anyone reads, all are forgotten and may appear again.
const REMEMBERED_MAX = 1_000;
const remembered = new Set<string>();

/** Reports a warning of a node, such as of tasks that a listing has skipped. */
export function emitWarning(text: string): void {
  process.emitWarning(text, "QuorateWarning");
}

/** Reports a warning about the program, which is likely to repeat its mistake at a high rate. */
export function warnOnce(text: string, warn: Warn = emitWarning): void {
  if (remembered.has(text)) return;
  if (remembered.size === REMEMBERED_MAX) remembered.clear();

  remembered.add(text);
  warn(text);
}
