// Without any option, changed code pauses a run before it begins new work.
import assert from "node:assert/strict";

import { fail, halted, patient, range, scenario, statusOf, until, waiting } from "./support.js";
import { cluster, fewRetries, wake } from "./support.js";

/** Each has the handler before and after a deploy, and the entry that the new one skips. */
const DEPLOYS = {
  "renames a payment": [
    async (job, pay) => (await job.step("charge", pay), await job.waitForSignal("go")),
    async (job, pay) => (await job.step("pay", pay), await job.waitForSignal("go")),
    "charge",
  ],
  "removes an approval": [
    async (job, pay) => (await job.waitForSignal("go")).text === "yes" && job.step("pay", pay),
    (job, pay) => job.step("pay", pay),
    "go",
  ],
  "removes a sleep": [
    async (job, pay) => (await job.sleep("nap", 1), await job.waitForSignal("go"), job.step("pay", pay)),
    async (job, pay) => (await job.waitForSignal("go"), job.step("pay", pay)),
    "nap",
  ],
  "adds a step to a loop": [
    async (job) => {
      for (const n of range(3)) await job.step(`store/${n}`, () => n);
      await job.waitForSignal("go");
    },
    async (job, mail) => {
      for (const n of range(3)) {
        await job.step(`store/${n}`, () => n);
        await job.step(`mail/${n}`, mail);
      }
      await job.waitForSignal("go");
    },
    "store/1",
  ],
  "renames a failed step that is awaited late": [
    async (job) => {
      const charge = job.step("charge", () => fail(new Error("no answer")));
      await job.waitForSignal("go");
      await charge;
    },
    (job, pay) => job.all([job.step("pay", pay), job.waitForSignal("go")]),
    "charge",
  ],
};

for (const [title, [before, after, skipped]] of Object.entries(DEPLOYS)) {
  scenario(`a deploy that ${title} pauses the run`, async ({ client, serve }) => {
    const old = serve({ order: (job) => before(job, () => "old") });
    const id = await client.submit("order");
    await waiting(client, id, "go");
    await old.stop();

    const effects = [];
    serve({ order: (job) => after(job, () => effects.push("new")) });
    await client.signal(id, "go", "no");
    const task = await halted(client, id);
    assert.deepEqual([statusOf(task), effects], ["paused", []]);
    assert.ok(task.error.includes(`quorate task retry ${id} --from ${skipped}\``), task.error);
  });
}

scenario("a step that was only tried cannot be skipped", async ({ client, serve, settings }) => {
  const old = serve({ order: (job) => job.step("charge", () => fail(new Error("no answer"))) });
  const id = await client.submit("order", "", fewRetries);
  await until(async () => (await client.task(id)).state === "retrying");
  await old.stop();

  const effects = [];
  const renamed = (job) => job.step("pay", () => effects.push("pay"));
  const guarded = async (job) => (await job.patched("pay")) ? renamed(job) : job.step("charge", () => 1);
  const check = (handler) => cluster.worker(settings).task("order", handler).checkReplay();
  assert.match((await check(renamed))[0]?.reason ?? "", /before it asks for .*`charge`/);
  assert.deepEqual(await check(guarded), []);

  serve({ order: renamed });
  await client.retry(id);
  assert.deepEqual([statusOf(await halted(client, id)), effects], ["paused", []]);

  await client.retry(id, { from: "charge" });
  await client.result(id, patient);
  assert.deepEqual(effects, ["pay"]);
});

scenario("the unsafe ways are explicit", async ({ client, serve }) => {
  const fickle = async (job) => {
    await job.step(`charge/${job.attempt}`, () => 1);
    await job.waitForSignal("go");
  };
  serve({ lenient: [fickle, { strict: false }], failing: [fickle, { onFailure: "fail" }] });

  for (const [name, status] of [["lenient", "completed"], ["failing", "dead-letter"]]) {
    const id = await client.submit(name);
    await wake(client, id, "go");
    assert.equal(statusOf(await halted(client, id)), status);
  }
});

/** Suspends a task on the signal `go` as a worker of release 0.1.0 would, after these writes. */
async function suspendAsOldWorker(client, namespace, writes) {
  const id = await client.submit("order");
  const registration = { namespace, name: "old", capabilities: ["order"], slots: 1 };
  const { id: agent, incarnation } = await client.request("POST", "/v1/agents", registration);
  const poll = () => client.request("POST", `/v1/agents/${agent}/leases`, { incarnation });
  const { lease } = await until(async () => (await poll()).leases[0]);

  const entries = [...writes, { name: "go", signal: true }];
  const write = { token: lease.token, after: 0, entries, suspend: { on: ["go"], need: 1 } };
  await client.request("POST", `/v1/tasks/${id}/journal`, write);
  await client.request("DELETE", `/v1/agents/${agent}`, undefined, { incarnation });
  return id;
}

scenario("a run of release 0.1.0 finishes as it would have", async ({ client, serve, settings }) => {
  const step = (name) => ({ name, value: "1" });
  const journals = [
    ["completed", [{ name: "skipped", signal: true }, step("charge")]],
    ["completed", [step("skipped"), step("$diverged"), step("charge")]],
    ["completed", [step("charge"), { name: "receipt", child: { capabilities: ["nobody"] } }]],
    ["paused", [step("skipped"), step("charge")]],
  ];
  const ids = [];
  for (const [, writes] of journals) {
    ids.push(await suspendAsOldWorker(client, settings.namespace, writes));
  }

  async function order(job) {
    await job.step("charge", assert.fail);
    if (job.id === ids[2]) job.spawn("receipt", "nobody");
    await job.waitForSignal("go");
    await job.step("ship", () => 1);
  }
  serve({ order });
  for (const [index, id] of ids.entries()) {
    await client.signal(id, "go");
    assert.equal(statusOf(await halted(client, id)), journals[index][0], `journal ${index}`);
  }
});
