// Problem codes, and the fields and filters of the current API version.
import assert from "node:assert/strict";

import { all, scenario, waiting } from "./support.js";

scenario("a node's code refines the kind", async ({ client }) => {
  await client.put("a", "1");

  const failed = { kind: "conflict", code: "condition-failed" };
  await assert.rejects(client.put("a", "2", { ifAbsent: true }), failed);
  const unrouted = { kind: "not-found", code: "no-such-route" };
  await assert.rejects(client.request("GET", "/v1/nothing"), unrouted);
  await assert.rejects(client.task("t00000000ffffffff"), { kind: "not-found", code: "not-found" });
});

scenario("the fairness key and the overlap rule are fields", async ({ client }) => {
  const task = await client.task(await client.submit("work", "", { fairnessKey: "k" }));
  assert.equal(task.spec.fairness_key, "k");

  const options = { overlap: "skip", fairnessKey: "k" };
  const added = await client.addSchedule("a", "@daily", "work", "", options);
  assert.deepEqual([added.overlap, added.task.fairness_key], ["skip", "k"]);
});

scenario("waiting tasks are listed apart", async ({ client, serve }) => {
  serve({ flow: (job) => job.waitForSignal("go") });
  const suspended = await client.submit("flow");
  const unserved = await client.submit("nobody");
  await waiting(client, suspended, "go");

  const listed = async (waiting) => {
    const tasks = await all(client.tasks({ state: "queued", waiting }));
    return tasks.map(({ id }) => id).sort();
  };
  assert.deepEqual(await listed(true), [suspended]);
  assert.deepEqual(await listed(false), [unserved]);
  assert.deepEqual(await listed(undefined), [suspended, unserved].sort());
});

scenario("a misspelt signal warns of what the task waits for", async ({ client, serve }) => {
  serve({ flow: (job) => job.waitForSignal("on") });
  const id = await client.submit("flow");
  await waiting(client, id, "on");

  const warned = new Promise((resolve) => {
    process.on("warning", function listener({ message }) {
      if (!message.includes('"On"')) return;
      process.off("warning", listener);
      resolve(message);
    });
  });
  await client.signal(id, "On");
  assert.match(await warned, /waits for "on"/);
});
