// Attempts that wait at a gate of gates.py, and ones that misbehave beside them.
// The input of each task is the name of its gate. neighbours.py has the same handlers.

import { type Job, StepFailedError, Worker } from "quorate";

const INSTANCE = crypto.randomUUID();

const worker = new Worker({ concurrency: 16 });
const started: string[] = [];

async function visit(job: Job, signal?: AbortSignal) {
  await fetch(`${process.env.GATES_URL}/${job.text}/${INSTANCE}`, { signal });
}

worker.task("hold", async (job) => {
  started.push(job.text);
  await job.step("visit", (signal) => visit(job, signal));
  return INSTANCE;
});

worker.task("started", () => started);

worker.task("interruptible", async (job) => {
  await job.step("visit", (signal) => visit(job, signal), { interruptible: true });
});

worker.task("impatient", async (job) => {
  try {
    await job.step("visit", (signal) => visit(job, signal), { timeoutMs: 2000 });
  } catch (error) {
    if (error instanceof StepFailedError) return "timed out";
    throw error;
  }
  return "answered";
});

worker.task("suspend", async (job) => {
  await job.step("visit", () => visit(job));
  await job.waitForSignal("resume");
});

worker.task("stubborn", async (job) => {
  await visit(job);
  await new Promise(() => {});
});

worker.task("loop", async (job) => {
  await visit(job);
  console.log("looping");
  while (true);
});

worker.task("exhaust", async (job) => {
  await visit(job);
  const hoard = [];
  while (true) hoard.push(new Uint8Array(16 << 20).fill(1));
});

worker.task("trap", async (job) => {
  await visit(job);
  // JavaScript cannot trap on purpose, and an exit ends the instance in the same way.
  process.exit(1);
});

await worker.run();
