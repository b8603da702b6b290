import { checkProgress } from "../job.js";
import { sleep } from "../time.js";
import { clip } from "./failure.js";
import { isFinal } from "./link.js";

const INTERVAL_MS = 200;
const NOTE_BYTES_MAX = 256;

interface Report {
  done_ppm: number;
  note: string;
}

/** Returns `job.progress` for a task. It sends the latest value in the background until `ended`. */
export function progressReporter(
  send: (report: Report) => Promise<void>,
  ended: AbortSignal,
): (done: number, note?: string) => void {
  let latest: { done: number; note: string } | undefined;
  let isSending = false;

  async function sendAll(): Promise<void> {
    while (latest && !ended.aborted) {
      const value = latest;
      latest = undefined;
      try {
        const note = clip(value.note, NOTE_BYTES_MAX);
        await send({ done_ppm: Math.round(value.done * 1_000_000), note });
      } catch (error) {
        // The lease has ended, or the cluster is too old. `isSending` stays set, so nothing follows.
        if (isFinal(error)) return;
        latest ??= value;
      }
      await sleep(INTERVAL_MS, ended);
    }
    isSending = false;
  }

  return (done, note = "") => {
    checkProgress(done, note);
    latest = { done, note };
    if (isSending) return;
    isSending = true;
    sendAll().catch(() => undefined);
  };
}
