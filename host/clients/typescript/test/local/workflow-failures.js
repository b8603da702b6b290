// Workflows that fail, are retried or are cancelled.
import assert from "node:assert/strict";
import { once } from "node:events";

import { CancelledError, ChildFailedError, PermanentError } from "quorate";
import { RetryLater, StepFailedError } from "quorate";

import { internal } from "./internals.js";
import { fail, patient, paused, scenario, until, waiting } from "./support.js";

scenario("a caught step failure is recorded", async ({ client, serve }) => {
  const caught = [];
  let runs = 0;
  serve({
    async careful(job) {
      const body = () => fail(new RangeError(`run ${++runs}`));
      await job.step("flaky", body, { retries: 2, backoffMs: 1 }).catch((error) => {
        caught.push([error instanceof StepFailedError, error.reason, error.cause?.name]);
      });
      await job.waitForSignal("go");
    },
  });
  const id = await client.submit("careful");
  await waiting(client, id, "go");
  await client.signal(id, "go");
  await client.result(id, patient);
  assert.deepEqual(caught, [
    [true, "RangeError: run 3", "RangeError"],
    [true, "RangeError: run 3", "RangeError"],
  ]);
});

scenario("a redacted step failure is the same in every replay", async ({ client, serve }) => {
  const { redaction } = await internal("workflow/cause.js");
  const caught = [];
  serve({
    async careful(job) {
      const refusal = Object.assign(new RangeError("bad key sk-123"), { key: "sk-123" });
      await job.step("pay", () => fail(refusal)).catch(({ reason, cause }) => {
        caught.push([reason, cause instanceof RangeError, cause.message, cause.key]);
      });
      await job.waitForSignal("go");
    },
  });

  redaction.apply = (cause) => cause.replaceAll("sk-123", "[redacted]");
  try {
    const id = await client.submit("careful");
    await waiting(client, id, "go");
    await client.signal(id, "go");
    await client.result(id, patient);
  } finally {
    delete redaction.apply;
  }
  const seen = ["RangeError: bad key [redacted]", true, "bad key [redacted]", "[redacted]"];
  assert.deepEqual(caught, [seen, seen]);
});

scenario("failures that two branches catch together are recorded", async ({ client, serve }) => {
  const ran = [];
  async function branch(job, name, delay) {
    const body = async () => {
      ran.push(name);
      for (let turn = 0; turn < delay; turn++) await undefined;
      throw new Error("declined");
    };
    await job.step(name, body).catch(() => job.waitForSignal(`instead/${name}`));
  }
  // The second step fails after the first branch has gone on, in the same turn of the event loop.
  serve({ both: (job) => Promise.all([branch(job, "a", 0), branch(job, "b", 50)]) });
  const id = await client.submit("both");
  await waiting(client, id, "instead/b");
  for (const name of ["instead/a", "instead/b"]) await client.signal(id, name);
  await client.result(id, patient);
  assert.deepEqual(ran, ["a", "b"]);
});

scenario("a result that is not JSON reaches no catch", async ({ client, serve }) => {
  const caught = [];
  let runs = 0;
  serve({
    async careful(job) {
      await job
        .step("map", () => (runs++, new WeakMap()), { retries: 2, backoffMs: 1 })
        .catch((error) => caught.push(error instanceof StepFailedError));
      await job.sleep("pause", 1);
    },
  });
  const task = await paused(client, await client.submit("careful"));
  assert.match(task.error, /`map` failed: its result cannot be stored: .*WeakMap/);
  assert.deepEqual([task.run.until_retry, runs, caught], [true, 1, []]);
});

scenario("a fault of the cluster repeats no step", async ({ client, serve, relay }) => {
  let faults = 2;
  const { url } = await relay(
    ({ kind, refuse }) => kind === "Write" && faults-- > 0 && refuse("internal", 500),
  );
  let runs = 0;
  serve({ store: (job) => job.step("a", () => ++runs) }, { url });

  assert.equal((await client.run("store", "", patient)).json(), 1);
  assert.equal(runs, 1);
});

scenario("an uncaught step failure acts as its cause would", async ({ client, serve }) => {
  const errors = [new RetryLater(1), new Error("transient"), new PermanentError("broken")];
  const ran = [];
  serve({
    async fragile(job) {
      const started = job.step("fragile", () => (errors.length ? fail(errors.shift()) : "repaired"));
      return Promise.all([started, job.step("beside", () => ran.push("beside"))]);
    },
  });
  const id = await client.submit("fragile", "", { attempts: 5, backoffMs: 1 });
  await assert.rejects(client.result(id, patient), /step "fragile" failed: PermanentError: broken/);
  await client.retry(id);
  assert.deepEqual((await client.result(id, patient)).json(), ["repaired", 1]);
  assert.deepEqual(ran, ["beside"]);
});

scenario("a retry runs only the children whose failure was uncaught", async ({ client, serve }) => {
  const ran = [];
  let isBroken = true;
  serve({
    part(job) {
      ran.push(job.text);
      return isBroken && job.text !== "fine" ? fail(new PermanentError("broken")) : job.text;
    },
    async whole(job) {
      const spawn = (name) => job.spawn(name, "part", name);
      const [fine, optional] = await job.allSettled(["fine", "optional"].map(spawn));
      assert.ok(optional.reason instanceof ChildFailedError);
      return [fine.value.text, optional.reason.child, (await spawn("needed")).text];
    },
  });
  const id = await client.submit("whole");
  await assert.rejects(client.result(id, patient), /the child "needed" \(task \S+\) .*broken/);
  isBroken = false;
  await client.retry(id);
  assert.deepEqual((await client.result(id, patient)).json(), ["fine", "optional", "needed"]);
  assert.deepEqual(ran.sort(), ["fine", "needed", "needed", "optional"]);
});

scenario("a graceful cancel lets the handler compensate", async ({ client, serve }) => {
  const [effects, places] = [[], new Set()];
  serve({
    async trip(job) {
      await job.step("book", () => effects.push("book"));
      try {
        await job.waitForSignal("depart");
        await job.step("travel", () => effects.push("travel"));
      } catch (error) {
        assert.ok(error instanceof CancelledError);
        places.add(error.message);
        await job.waitForSignal("confirm");
        await job.step("refund", () => effects.push("refund"));
        throw error;
      }
    },
  });
  const id = await client.submit("trip");
  await waiting(client, id, "depart");
  await client.cancel(id, { graceMs: 3_600_000 });
  await waiting(client, id, "confirm");
  assert.equal((await client.task(id)).workflow.cancelling, true);
  // The next attempt is interrupted at the same wait, although that is met by then.
  await client.signal(id, "depart");
  await client.signal(id, "confirm");
  assert.equal((await client.wait(id, patient)).state, "cancelled");
  assert.deepEqual(effects, ["book", "refund"]);
  assert.deepEqual([...places], ["the task was cancelled at `depart`"]);
});

scenario("a cancel descends to the children that are attached", async ({ client, serve }) => {
  serve({
    parent(job) {
      job.spawn("detached", "absent", "", { detached: true });
      return job.spawn("attached", "absent");
    },
  });
  const id = await client.submit("parent", "", { labels: { batch: "1" } });
  await waiting(client, id, "attached");
  assert.equal(await client.cancelAll({ labels: { batch: "1" } }), 1);
  const journal = await client.journal(id);
  const childOf = (name) => journal.find((entry) => entry.name === name).task;
  const [detached, attached] = ["detached", "attached"].map(childOf);
  assert.equal((await client.wait(attached, patient)).state, "cancelled");
  assert.equal((await client.task(detached)).state, "queued");
});

scenario("no step starts after a write has found the lease ended", async ({ client, serve }) => {
  const ran = [];
  let aborted;
  serve({
    async stubborn(job) {
      aborted = once(job.signal, "abort");
      const cancel = () => client.cancel(job.id, { graceMs: 0 });
      await job.step("first", cancel).catch(() => ran.push("refused"));
      await job.step("second", () => ran.push("second")).catch(() => ran.push("refused"));
    },
  });
  const id = await client.submit("stubborn");
  await until(() => ran.length === 2);
  await aborted;
  assert.deepEqual(ran, ["refused", "refused"]);
  assert.deepEqual(await client.journal(id), []);
});
