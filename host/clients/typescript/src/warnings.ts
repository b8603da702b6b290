/** Warnings about what is accepted, but probably mistaken. */

export type Warn = (text: string) => void;

/** Reports what a caller would not learn otherwise, such as tasks that a listing has skipped. */
export function emitWarning(text: string): void {
  process.emitWarning(text, "QuorateWarning");
}
