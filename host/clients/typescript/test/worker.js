// The worker that the tests start. Its first argument prefixes its capabilities, swarm and keys.
// The second has its options as JSON.
import { setTimeout } from "node:timers/promises";

import { Client, PermanentError, Worker } from "quorate";

const name = process.argv[2];
const options = JSON.parse(process.argv[3]);
const worker = new Worker({ concurrency: 4, swarms: [name], drainTimeoutMs: 600_000, ...options });
const client = new Client({ timeoutMs: 120_000 });

worker.task(`${name}.echo`, async (job) => {
  if (job.swarm) await client.put(`${name}/heard`, job.data);
  return job.data;
});

worker.task(`${name}.fail`, (job) => {
  if (job.text === "permanent") throw new PermanentError("bad input");
  if (job.text === "huge") return new Uint8Array(2 << 20);
  if (job.attempt === 1) throw new Error("first attempt");
  return { attempt: job.attempt, labels: job.labels };
});

// Runs until the test writes the key `go`, or until the job is cancelled.
worker.task(`${name}.hold`, async (job) => {
  await client.put(`${name}/started/${job.text}`, "");
  while (!job.signal.aborted && !(await client.get(`${name}/go`))) await setTimeout(100);
  if (job.signal.aborted) await client.put(`${name}/cancelled/${job.text}`, "");
  return job.text;
});

worker.task(`${name}.name`, () => worker.name);

worker.task(`${name}.nest`, async (job) => {
  return { parent: job.traceparent, child: await client.submit("nobody") };
});

await worker.run();
