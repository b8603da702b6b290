// A lock protects nothing across a step or a wait, and its loss is an error.
import assert from "node:assert/strict";

import { fail, gate, halted, patient, scenario, statusOf, until, wake } from "./support.js";
import { cluster } from "./support.js";

/** The two ways to hold a lock while `body` runs. */
const FORMS = {
  withLock: (client, name, body, options) => client.withLock(name, body, options),
  async lock(client, name, body, options) {
    const lock = await client.lock(name, options);
    try {
      return await body(lock);
    } finally {
      await lock.release();
    }
  },
};

/** Stands for a frozen holder, whose lease the cluster ends. */
const revoke = (client, { lease }) =>
  client.request("DELETE", `/v1/leases/${lease.id}`, undefined, client.http.scope());

const WORK = {
  step: (job) => job.step("work", () => 1),
  sleep: (job) => job.sleep("work", 1),
  signal: (job) => job.waitForSignal("work", { timeoutMs: 1 }),
  child: (job) => job.spawn("work", "nobody"),
  send: (job) => job.send("work", "nobody", "a"),
};

for (const [form, hold] of Object.entries(FORMS)) {
  scenario(`work under ${form} pauses the run, and frees the lock`, async ({ client, serve }) => {
    // Not even a handler that catches everything gets past the refusal.
    serve({ order: (job) => hold(client, "account", () => WORK[job.text](job)).catch(String) });

    for (const kind of Object.keys(WORK)) {
      const id = await client.submit("order", kind);
      const task = await halted(client, id);
      assert.equal(statusOf(task), "paused", kind);
      assert.match(task.error, /`work` is under the lock `account`.*one step.*session.*ordered quota/);
      assert.deepEqual(await client.journal(id), []);
      await hold(client, "account", () => undefined, patient);
    }
  });

  scenario(`two withdrawals under ${form} in a step pay once`, async ({ client, serve }) => {
    let balance = 100;
    async function withdraw() {
      const read = balance;
      await client.get("account");
      if (read >= 80) balance = read - 80;
      return read >= 80;
    }
    async function order(job) {
      await hold(client, "outside", () => job.patched("steps"));
      const [paid] = await job.all([
        job.step("withdraw", () => hold(client, "account", withdraw)),
        job.sleep("beside", 1),
      ]);
      return job.step("log", () => paid);
    }
    serve({ order }, { concurrency: 2 });

    const results = await Promise.all([1, 2].map(() => client.run("order", "", patient)));
    assert.deepEqual([results.map(({ text }) => text).sort(), balance], [["false", "true"], 20]);
  });

  scenario(`the end of ${form} throws if the lock was lost`, async ({ client, mock }) => {
    await assert.rejects(hold(client, "revoked", (lock) => revoke(client, lock)), {
      name: "LockLostError",
    });

    // A frozen process finds that its clock has jumped.
    const ttlMs = 60_000;
    const now = performance.now.bind(performance);
    const freeze = () => void mock.method(performance, "now", () => now() + ttlMs);
    await assert.rejects(hold(client, "frozen", freeze, { ttlMs }), { name: "LockLostError" });
  });

  scenario(`a step that loses its ${form} is in doubt`, async ({ client, serve }) => {
    let payments = 0;
    async function withdraw(lock) {
      payments++;
      await revoke(client, lock);
    }
    const wrapped = () => hold(client, "account", withdraw).catch(() => fail(new Error("failed")));
    serve({ order: (job) => job.step("withdraw", wrapped, { retries: 3 }).catch(() => "caught") });

    const task = await halted(client, await client.submit("order"));
    assert.deepEqual([statusOf(task), task.run?.until_retry, payments], ["paused", true, 1]);
    assert.match(task.error, /the step `withdraw` .*is in doubt: the lock "account" was lost/);
  });
}

scenario("a wait from before the lock is not awaited under it", async ({ client, serve }) => {
  const locked = gate();
  async function order(job) {
    const slow = job.step("slow", () => locked.opened);
    await client.withLock("account", async () => {
      setImmediate(locked.open);
      await slow;
    });
  }
  serve({ order });

  const task = await halted(client, await client.submit("order"));
  assert.equal(statusOf(task), "paused");
  assert.match(task.error, /`slow` is under the lock `account`/);
  await client.withLock("account", () => undefined, patient);
});

scenario("a lock that outlives its step counts as the handler's", async ({ client, serve }) => {
  async function order(job) {
    await job.step("acquire", async () => void (await client.lock("account")));
    await job.step("withdraw", () => 80);
  }
  serve({ order });

  const task = await halted(client, await client.submit("order"));
  assert.equal(statusOf(task), "paused");
  assert.match(task.error, /`withdraw` is under the lock `account`/);
});

scenario("a worker may run under a lock", async ({ client, settings }) => {
  const worker = cluster.worker(settings).task("order", (job) => job.waitForSignal("go"));
  const running = client.withLock("leader", () => worker.run());

  const id = await client.submit("order");
  await wake(client, id, "go", "done");
  assert.equal((await client.result(id, patient)).text, "done");
  await assert.rejects(client.lock("leader", { timeoutMs: 0 }), { name: "TimedOutError" });
  worker.stop();
  await running;
});

scenario("a waiter that gives up does not wait for a silent node", async ({ client, proxy }) => {
  const held = await client.lock("account");
  const unanswered = [];
  let isSilent = false;
  const { client: own } = await proxy(({ method }, response) => {
    if (isSilent && method === "DELETE") unanswered.push(response);
    return isSilent;
  });

  const waiter = new AbortController();
  const waited = own.withLock("account", assert.fail, { signal: waiter.signal });
  const read = () => client.request("GET", "/v1/locks/account", undefined, client.http.scope());
  await until(async () => (await read()).waiting.length > 0);

  isSilent = true;
  waiter.abort();
  await assert.rejects(waited, { name: "AbortError" });
  await until(() => unanswered.length > 0);
  // The first try to revoke the lease has not even timed out.
  assert.deepEqual(unanswered.map(({ destroyed }) => destroyed), [false]);
  isSilent = false;
  await held.release();
});
