// The cases of sustained.py that need a client library. They use only what every release has.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, Worker } from "quorate";

const TASK_MS = 3_200;
const MINUTE_MS = 60_000;

const client = new Client();

function together(count, run) {
  return Promise.all(Array.from({ length: count }, (_, index) => run(index)));
}

function serve(capability, handler) {
  const worker = new Worker({ concurrency: 32 });
  worker.task(capability, handler);
  void worker.run();
}

/** How late a result arrives while the client waits for `others` tasks that no worker serves. */
async function waits(others) {
  serve("sleep", async () => {
    await sleep(TASK_MS);
    return String(performance.now());
  });

  const idle = [];
  while (idle.length < others) {
    const count = Math.min(others - idle.length, 64);
    idle.push(...(await together(count, () => client.submit("unserved", ""))));
  }
  // A release that polls can overload itself, and then fails some of these.
  let failed = 0;
  for (const task of idle) client.result(task).catch(() => failed++);

  // That release may never deliver the result.
  const delay = await Promise.race([medianDelay(), sleep(MINUTE_MS, Infinity)]);
  return { delay: String(delay), failed };
}

async function medianDelay() {
  const delays = [];
  for (let round = 0; round < 3; round++) {
    const result = await client.result(await client.submit("sleep", ""));
    delays.push(performance.now() - Number(result.text));
  }
  return delays.sort((a, b) => a - b)[1];
}

async function workflows(count) {
  serve("steps", async (job) => {
    let value = job.text;
    for (const name of "abc") value = await job.step(name, () => value + name);
    return value;
  });

  let started = 0;
  await together(32, async () => {
    while (started < count) {
      const input = String(started++);
      const result = await client.result(await client.submit("steps", input));
      assert.equal(result.text, `${input}abc`);
    }
  });
  return {};
}

const [name, size] = process.argv.slice(2);
console.log(JSON.stringify(await { waits, workflows }[name](Number(size))));
process.exit();
