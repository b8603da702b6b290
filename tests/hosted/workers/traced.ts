// Requests to the gates of gates.py, inside and outside steps. traced.py has the same handlers.
// Each gate's name is the job's input and a word.

import { get } from "node:http";

import { type Job, Worker } from "quorate";

const INSTANCE = crypto.randomUUID();
const OWN_HEADER = "00-11111111111111111111111111111111-2222222222222222-01";

const worker = new Worker({ concurrency: 16 });
let release: () => void;
const released = new Promise<void>((resolve) => (release = resolve));
let stray: Promise<void>;

const address = (job: Job, word: string) => `${process.env.GATES_URL}/${job.text}-${word}/${INSTANCE}`;

async function visit(job: Job, ...words: string[]) {
  for (const word of words) await fetch(address(job, word));
}

worker.task("flow", async (job) => {
  const failures = [new Error(`${process.env.KEY} is down`)];
  const flaky = () => {
    if (failures.length > 0) throw failures.pop();
  };
  const plain = () => new Promise<void>((resolve) => get(address(job, "plain"), () => resolve()));

  await Promise.all([
    job.step("left", () => visit(job, "held", "resumed")),
    job.step("right", () => visit(job, "right")),
  ]);
  await job.step("plain", plain);
  await job.step("flaky", flaky, { retries: 1, backoffMs: 1 });

  await job.waitForSignal("go");
  await visit(job, "outside");
  await fetch(address(job, "own"), { headers: { traceparent: OWN_HEADER } });
});

worker.task("visit", (job) => visit(job, "call"));

worker.task("leave", (job) => {
  stray = released.then(() => visit(job, "stray"));
});

worker.task("release", () => {
  release();
  return stray;
});

await worker.run();
