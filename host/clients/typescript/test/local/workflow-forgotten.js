// A task does not complete before the children and steps that its handler has forgotten to await.
import assert from "node:assert/strict";

import { PermanentError } from "quorate";

import { fail, halted, patient, range, scenario, statusOf, waiting, wake } from "./support.js";

const FORMS = {
  spawn: (job) => range(10).forEach((n) => job.spawn(`receipt/${n}`, "receipt")),
  "job.all": (job) => void job.all(range(10).map((n) => job.spawn(`receipt/${n}`, "receipt"))),
  forEach: (job) => range(10).forEach(async (n) => await job.spawn(`receipt/${n}`, "receipt")),
  "before a step": (job) => (FORMS.spawn(job), job.step("log", () => undefined)),
};

scenario("a parent waits for the children that it has not awaited", async ({ client, serve }) => {
  let receipts = 0;
  const order = async (job) => (await FORMS[job.text](job), "ordered");
  serve({ order, receipt: () => ++receipts });

  for (const form of Object.keys(FORMS)) {
    receipts = 0;
    const { text } = await client.run("order", form, patient);
    assert.deepEqual([text, receipts], ["ordered", 10], form);
  }
});

scenario("a forgotten child that fails pauses its parent", async ({ client, serve }) => {
  let isFixed = false;
  const receipt = () => isFixed || fail(new PermanentError("no address"));
  serve({ order: (job) => void job.spawn("receipt", "receipt"), receipt });

  const id = await client.submit("order");
  const task = await halted(client, id);
  assert.equal(statusOf(task), "paused");
  assert.match(task.error, /the child `receipt` .* failed: PermanentError: no address/);

  isFixed = true;
  await client.retry(id);
  assert.equal((await client.wait(id, patient)).state, "completed");
});

scenario("no parent waits for a loser, a detached child, or after its failure", async (context) => {
  const { client, serve } = context;
  const handlers = {
    first: (job) => job.first([job.spawn("slow", "nobody"), job.sleep("limit", 1)]),
    race: (job) => Promise.race([job.spawn("slow", "nobody"), job.sleep("limit", 1)]),
    detached: (job) => void job.spawn("slow", "nobody", "", { detached: true }),
    failed: (job) => (job.spawn("slow", "nobody"), fail(new PermanentError("declined"))),
  };
  serve(handlers);

  for (const name of Object.keys(handlers)) {
    const { state } = await client.wait(await client.submit(name), patient);
    assert.equal(state, name === "failed" ? "dead-letter" : "completed", name);
  }
});

scenario("a race's loser does not go on while the parent waits", async ({ client, serve }) => {
  const effects = [];
  async function order(job) {
    job.spawn("receipt", "receipt");
    const late = job.waitForSignal("late").then(() => job.step("pay", () => effects.push("pay")));
    await Promise.race([late, job.waitForSignal("early")]);
  }
  serve({ order, receipt: (job) => job.waitForSignal("go") });

  const id = await client.submit("order");
  await wake(client, id, "early");
  await waiting(client, id, "receipt");
  await client.signal(id, "late");
  const { task: child } = (await client.journal(id)).find(({ name }) => name === "receipt");
  await wake(client, child, "go");
  assert.deepEqual([(await client.wait(id, patient)).state, effects], ["completed", []]);
});

scenario("a forgotten step runs until it succeeds", async ({ client, serve }) => {
  const tries = {};
  const flaky = (name) => () => (tries[name] = (tries[name] ?? 0) + 1) > 1 || fail(new Error("down"));
  const handlers = {
    plain: (job) => void job.step("mail", flaky("plain")),
    retried: (job) => void job.step("mail", flaky("retried"), { retries: 1, backoffMs: 1 }),
    forEach: (job) => ["mail"].forEach(async (name) => await job.step(name, flaky("forEach"))),
  };
  serve(handlers);

  for (const name of Object.keys(handlers)) await client.run(name, "", patient);
  assert.deepEqual(tries, { plain: 2, retried: 2, forEach: 2 });
});
