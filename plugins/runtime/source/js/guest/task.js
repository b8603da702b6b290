// Runs one attempt of a task on the library's engine, which also reports how the attempt ends.

import { ConflictError } from "../library/errors.ts";
import { describe, hasEnded } from "../library/problems.ts";
import { Attempts } from "../library/worker/attempts.ts";
import { watchNotices } from "./notices.js";

// The node drops the instance five seconds after a cancel, and the handler needs most of that.
const REASON_WAIT_MS = 1_000;

// A worker learns of the end from a renewal, whose refusal becomes the signal's reason. The request
// also lets the answer to the attempt's own report arrive first, if that is what ended the lease.
async function reasonForEnd(link, lease) {
  const signal = AbortSignal.timeout(REASON_WAIT_MS);
  const error = await link.engine.host.checkLease(lease, signal).catch((refusal) => refusal);
  return hasEnded(error) ? error : new ConflictError("the task's lease has ended", "conflict");
}

export async function runTask({ link, handlers }, work) {
  const grant = JSON.parse(Buffer.from(work.input.val).toString());

  const job = new AbortController();
  let isDraining = false;
  let isOver = false;
  const stopWatching = watchNotices(async (notice) => {
    if (notice === "drain") return void (isDraining = true);

    const reason = await reasonForEnd(link, grant.lease);
    if (!isOver) job.abort(reason);
  });

  // The ledger refuses to defer a task whose results are compared among nodes.
  const drain = { handsOver: (task) => (isDraining && !task.liars_max ? Promise.resolve(true) : undefined) };
  try {
    await new Attempts(link, handlers, drain, 1, process.env.QUORATE_VERSION).runTask(grant, job);
  } catch (error) {
    if (job.signal.aborted) return;
    throw { tag: "internal", val: `the outcome of the attempt was not recorded: ${describe(error)}` };
  } finally {
    isOver = true;
    stopWatching();
  }
}
