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
  for (const task of idle) client.result(task).catch(() => {});

  const delays = [];
  for (let round = 0; round < 3; round++) {
    const result = await client.result(await client.submit("sleep", ""));
    delays.push(performance.now() - Number(result.text));
  }
  return { delay: delays.sort((a, b) => a - b)[1] };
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

async function writes(minutes) {
  const rates = new Array(minutes).fill(0);
  const started = performance.now();
  const minute = () => Math.floor((performance.now() - started) / MINUTE_MS);

  void together(64, async (index) => {
    for (;;) {
      try {
        await client.put(`key/${index}`, "x".repeat(256));
        if (minute() < minutes) rates[minute()] += 1 / 60;
      } catch (error) {
        if (error.status !== 429) throw error;
        await sleep(1_000);
      }
    }
  });
  await sleep(minutes * MINUTE_MS);

  return {
    "first minute": rates[0],
    "slowest minute": Math.min(...rates),
    [`mean of ${minutes} minutes`]: rates.reduce((sum, rate) => sum + rate) / minutes,
  };
}

const [name, size] = process.argv.slice(2);
console.log(JSON.stringify(await { waits, workflows, writes }[name](Number(size))));
process.exit();
