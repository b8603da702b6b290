// Handlers that use what the interpreter has to supply. The tests find lines by their comments.

import { AsyncLocalStorage } from "node:async_hooks";
import { createHash, createHmac } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, PermanentError, StepFailedError, Worker } from "quorate";

class OutOfBiscuits extends Error {}

async function fetchBiscuit(): Promise<never> {
  await sleep(1);
  throw new OutOfBiscuits("the tin is empty"); // the biscuit
}

const never = () => new Promise(() => undefined);

// Tells one instance from another.
let handled = 0;
const worker = new Worker();

worker.task("count", () => ++handled);
worker.task("echo", (job) => job.data);
worker.task("throw", fetchBiscuit);
worker.task("refuse", () => {
  throw new PermanentError("first line\nsecond line");
});
worker.task("reject", () => (void fetchBiscuit(), never()));
worker.task("timer", () => (setTimeout(() => JSON.parse("{")), never())); // the timer

worker.task("handled-in-time", async () => {
  const rejected = Promise.reject(new Error("handled after a microtask"));
  await null;
  await rejected.catch(() => undefined);

  const failing = new ReadableStream({ pull: async () => fetchBiscuit() });
  return failing.getReader().read().catch(({ message }) => sleep(1, message));
});

worker.task("stream", async function* (job) {
  for (let part = 0; part < Number(job.text); part++) yield await sleep(part % 3, `${part},`);
});

worker.task("generators", async () => {
  const seen: unknown[] = [];
  async function* inner() {
    try {
      yield* [1, 2];
    } finally {
      seen.push(await sleep(1, "inner closed"));
    }
  }
  async function* outer() {
    try {
      yield* inner();
      seen.push("went on");
    } finally {
      seen.push(await sleep(1, "outer closed"));
    }
  }

  for await (const item of outer()) if (seen.push(item)) break;
  const queued = outer();
  return [...seen.splice(0), ...(await Promise.all([queued.next(), queued.next(), queued.return()]))];
});

worker.task("context", () => {
  const storage = new AsyncLocalStorage<string>();
  const later = async (ms: number) => {
    await sleep(ms);
    return { then: (resolve: (value: unknown) => void) => setTimeout(() => resolve(storage.getStore())) };
  };
  return Promise.all([storage.run("slow", later, 5), storage.run("fast", later, 1), later(1)]);
});

worker.task("text", ({ text }) => ({
  sha256: createHash("sha256").update(text).digest("hex"),
  hmac: createHmac("sha256", text).update(text).digest("base64"),
  words: text.match(/[\p{L}\d]+/gu),
  others: text.replace(/\P{Lu}/gu, ""),
}));

worker.task("retry", async (job) => {
  let tries = 0;
  const flaky = await job.step("flaky", () => (++tries < 3 ? fetchBiscuit() : tries), { retries: 2, backoffMs: 1 });
  const slow = job.step("slow", (signal) => sleep(600_000, "woke", { signal }), { timeoutMs: 50 });
  return [flaky, await slow.catch((error) => error instanceof StepFailedError)];
});

worker.task("steps", async (job) => {
  let sum = 0;
  for (let step = 0; step < Number(job.text); step++) sum += await job.step(`add/${step}`, () => step);
  return sum;
});

worker.task("import", async ({ text }) => {
  const { randomUUID } = await import("node:crypto");
  return [randomUUID().length, await import(text).catch(String)];
});

worker.task("objects", (job) => Array.from({ length: Number(job.text) }, (_, at) => ({ at })).length);

worker.task("client", async (job) => {
  const client = new Client();
  await client.put("note", job.text);
  return (await client.get("note"))?.text;
});

await worker.run();
