// Fairness keys, quotas and overlap rules.
import assert from "node:assert/strict";

import { fairnessKeyOf, NotFoundError, overlapOf } from "quorate";

import { patient, scenario } from "./support.js";

scenario("every submission takes a fairness key", async ({ client }) => {
  const ids = [
    await client.submit("work", "", { fairnessKey: "a", labels: { team: "x" } }),
    ...(await client.submitMany("work", [1, 2], { fairnessKey: "b" })),
    (await client.submitGraph({ one: { capability: "work", fairnessKey: "c" } })).one,
    await client.submit("work"),
  ];
  const tasks = await Promise.all(ids.map((id) => client.task(id)));
  assert.deepEqual(tasks.map(fairnessKeyOf), ["a", "b", "b", "c", undefined]);
  await assert.rejects(client.submit("work", "", { fairnessKey: "" }), /fairness_key/);
});

scenario("a child inherits or names its fairness key", async ({ client, serve }) => {
  serve({
    child: (job) => job.fairnessKey ?? "none",
    parent: async (job) =>
      (await job.spawn("child", "child", "", { fairnessKey: job.text || undefined })).text,
  });
  const run = async (...task) =>
    (await client.result(await client.submit("parent", ...task), patient)).text;
  const keys = await Promise.all([run("", { fairnessKey: "a" }), run("b"), run()]);
  assert.deepEqual(keys, ["a", "b", "none"]);
});

scenario("null and empty options are unset", async ({ client }) => {
  const id = await client.submit("work", "", { fairnessKey: null });
  assert.equal(fairnessKeyOf(await client.task(id)), undefined);

  const schedule = await client.addSchedule("plain", "@daily", "work", "", { overlap: null });
  assert.equal(schedule.overlap, "allow");

  for (const stored of [null, {}]) {
    await client.setQuota("plain", { queue: "q", running: 1, stored });
    assert.equal((await client.quota("plain")).quota.stored, undefined);
  }
});

scenario("a quota is set, replaced and removed", async ({ client }) => {
  const tenants = { key: "tenant/*", running: 4, weight: 3, ordered: true };
  const api = { queue: "embed", rate: "20/s", burst: 5, waiting: 9 };
  await client.setQuota("tenants", tenants);
  await client.setQuota("api", api);
  await client.submit("work", "", { fairnessKey: "tenant/acme" });
  const definitions = async () => (await client.quotas()).map(({ quota }) => quota);
  assert.deepEqual(await definitions(), [api, tenants]);
  assert.deepEqual((await client.quota("tenants")).usage, { running: 0, waiting: 1 });

  await client.setQuota("api", { running: 1 });
  assert.deepEqual((await client.quota("api")).quota, { running: 1 });
  await client.removeQuota("api");
  await client.removeQuota("api");
  await assert.rejects(client.quota("api"), NotFoundError);

  await assert.rejects(client.setQuota("a", { running: 0 }), /`running` is 0/);
  await assert.rejects(client.setQuota("a", { rate: "20" }), /20\/s/);
  await assert.rejects(client.setQuota("a", { runing: 1 }), /no option `runing`/);
  await assert.rejects(client.setQuota("a", { running: NaN, waiting: 1 }), /NaN/);
  assert.deepEqual(await definitions(), [tenants]);
});

scenario("caps are read back with their usage", async ({ client }) => {
  const store = { keys: 100, key_bytes: 4096, leases: 30, locks: 40 };
  const stored = { ...store, idempotency_keys: 500, schedules: 6, swarms: 7 };
  await client.setQuota("caps", { stored });
  assert.deepEqual((await client.quota("caps")).quota, { stored });

  await client.setQuota("caps", { stored: { keys: 100, swarms: 7 } });
  await client.put("a", "1");
  assert.deepEqual((await client.quota("caps")).usage.stored, { keys: 1, swarms: 0 });

  await assert.rejects(client.setQuota("a", { stored: { locks: 0 } }), /`stored.locks` is 0/);
  await assert.rejects(client.setQuota("a", { stored: { keyBytes: 1 } }), /keyBytes/);
  await assert.rejects(client.setQuota("a", { queue: "embed", stored }), /whole namespace/);
});

scenario("a schedule has an overlap rule and a fairness key", async ({ client }) => {
  const add = (name, options) => client.addSchedule(name, "@daily", "work", "", options);
  const added = await add("a", { overlap: "skip", fairnessKey: "k" });
  assert.equal(added.task.labels["quorate.fairness-key"], "k");
  await add("b");
  assert.deepEqual((await client.schedules()).map(overlapOf), ["skip", "allow"]);
  await assert.rejects(add("c", { overlap: "never" }), /skip/);
});
