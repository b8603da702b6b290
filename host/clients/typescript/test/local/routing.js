// The inputs of routing policies: workers' labels, weights and metrics, and work's keys and costs.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { isDeepStrictEqual } from "node:util";

import { Worker } from "quorate";

import { all, cluster, gate, patient, range, scenario, until } from "./support.js";

const work = () => "done";
const numbered = (count, value) => Object.fromEntries(range(count).map((n) => [`n${n}`, value]));

/** Waits until an agent has these metrics, and returns it. */
const reported = (client, metrics) =>
  until(async () => (await client.agents()).find((it) => isDeepStrictEqual(it.metrics, metrics)));

/** The cost and the labels that the balancer saw with a routing key. */
async function inputsOf(client, key) {
  const hash = Number(createHash("sha256").update(key).digest().readBigUInt64BE());
  const { decisions } = await client.request("GET", "/v1/policies/balancer/decisions");
  const { cost, labels = {} } = decisions.find(({ inputs }) => inputs.key === hash).inputs;
  const own = Object.entries(labels).filter(([name]) => !name.startsWith("quorate."));
  return [cost, Object.fromEntries(own)];
}

scenario("labels, weight and metrics outlive a registration", async ({ client, serve }) => {
  const worker = serve({ work }, { labels: { zone: "a" }, weight: 3 });
  worker.reportMetrics({ queue: 0, nan: NaN, low: -Infinity, absent: undefined });

  const first = await reported(client, { queue: 0, nan: null, low: null });
  assert.deepEqual([first.spec.name, first.labels, first.weight], [worker.name, { zone: "a" }, 3]);
  assert.deepEqual(await client.agents({ capability: "other" }), []);

  const { id, incarnation } = first;
  await client.request("DELETE", `/v1/agents/${id}`, undefined, { incarnation });
  worker.reportMetrics({ queue: 2.5 });
  const second = await reported(client, { queue: 2.5 });
  assert.notDeepEqual([second.id, second.incarnation], [id, incarnation]);
  assert.deepEqual([second.labels, second.weight], [{ zone: "a" }, 3]);
});

scenario("a pending metrics callback does not hold up tasks", async ({ client, serve }) => {
  const entered = gate();
  const released = gate();
  serve({ work }, { metrics: () => (entered.open(), released.opened) });

  await entered.opened;
  assert.equal((await client.result(await client.submit("work"))).text, "done");

  released.open({ queue: 1 });
  await reported(client, { queue: 1 });
});

scenario("a failing metrics callback is logged once, and reports nothing", async (tools) => {
  const { client, serve, relay, warnings } = tools;
  const sent = [];
  const { url } = await relay(({ kind, body }) => void (kind === "Metrics" && sent.push(body[1])));
  let n = 0;
  function metrics() {
    if ([2, 3].includes(++n)) throw new Error(`no GPU at ${n}`);
    return { n: Math.min(n, 4) };
  }

  const worker = serve({ work }, { url, metrics });
  await reported(client, { n: 4 });
  await worker.stop();

  assert.deepEqual(sent.slice(0, 2), [{ n: 1 }, { n: 4 }]);
  assert.deepEqual(
    warnings.filter((text) => text.includes("callback")),
    ["quorate: the metrics callback failed: Error: no GPU at 2; repeats are not logged"],
  );
});

scenario("a refused report is logged once, and reports fail over", async (tools) => {
  const { client, serve, relay, warnings } = tools;
  let refused = 0;
  const { url, close } = await relay(
    ({ kind, refuse }) => kind === "Metrics" && ++refused > 0 && refuse("invalid", 400),
  );

  serve({ work }, { url: [url, cluster.url], metrics: () => ({ n: 1 }) });
  await until(() => refused >= 2);
  assert.equal((await client.result(await client.submit("work"))).text, "done");

  close();
  await reported(client, { n: 1 });
  assert.equal(warnings.filter((text) => /report metrics/.test(text)).length, 1);
});

scenario("the balancer sees the inputs of calls", async ({ client, serve }) => {
  serve({ work });
  await until(async () => (await client.agents()).length);
  const labels = { tier: "gold & more=é", empty: "" };

  await client.call("work", "", { ...patient, routingKey: "call", cost: 7, labels });
  await all(client.stream("work", "", { ...patient, routingKey: "stream", cost: 0, labels }));
  await client.call("work", "", { ...patient, key: "short" });

  assert.deepEqual(await inputsOf(client, "call"), [7, labels]);
  assert.deepEqual(await inputsOf(client, "stream"), [0, labels]);
  assert.deepEqual(await inputsOf(client, "short"), [undefined, {}]);
});

scenario("the balancer sees the inputs of tasks", async ({ client, serve }) => {
  async function parent(job) {
    await job.spawn("child", "work", "", { routingKey: "child", cost: 4 });
  }
  serve({ work, parent });

  const ids = [
    await client.submit("work", "", { routingKey: "one", cost: 1, labels: { tier: "gold" } }),
    ...(await client.submitMany("work", [1], { routingKey: "many", cost: 2 })),
    (await client.submitGraph({ a: { capability: "work", routingKey: "graph", cost: 3 } })).a,
    await client.submit("parent"),
  ];
  await Promise.all(ids.map((id) => client.result(id)));

  assert.deepEqual(await inputsOf(client, "one"), [1, { tier: "gold" }]);
  for (const [key, cost] of Object.entries({ many: 2, graph: 3, child: 4 }))
    assert.deepEqual(await inputsOf(client, key), [cost, {}]);

  const options = { paused: true, routingKey: "k", cost: 5 };
  const { task } = await client.addSchedule("a", "@daily", "work", "", options);
  assert.deepEqual(task.labels, { "quorate.routing-key": "k", "quorate.cost": "5" });
});

scenario("unset routing options are not sent", async ({ serve, proxy }) => {
  const sent = [];
  const { client, url } = await proxy((request, _, body) => void sent.push(request.url + body));

  const worker = serve({ work }, { url, labels: {}, weight: null });
  await client.result(await client.submit("work", "", { routingKey: null, cost: null }));
  await client.call("work", "", { ...patient, labels: {} });
  await worker.stop();

  assert.doesNotMatch(sent.join(), /routing_key|cost|label|weight|metrics|key=/);
});

scenario("bad routing options fail at once", async ({ client }) => {
  for (const [options, message] of [
    [{ labels: new Map([["zone", "a"]]) }, /`labels` must be an object/],
    [{ labels: { zone: 1 } }, /`labels.zone` must be a string/],
    [{ labels: { "my zone": "a" } }, /`labels` must be named .* 'my zone'/],
    [{ labels: { zone: "é".repeat(513) } }, /at most 1024 bytes/],
    [{ labels: { zone: "a\n" } }, /control characters/],
    [{ labels: numbered(33, "") }, /too many labels: 33/],
    ...[-1, 1_000_001, 0.5, NaN, "2"].map((weight) => [{ weight }, /`weight` must be/]),
    [{ metrics: { queue: 1 } }, /`metrics` must be a function/],
  ])
    assert.throws(() => new Worker(options), message);

  for (const [metrics, message] of [
    [undefined, /`metrics` must be an object/],
    [{ ["x".repeat(49)]: 1 }, /`metrics` must be named/],
    [{ queue: "1" }, /`metrics.queue` must be a number/],
    [numbered(17, 1), /too many metrics: 17/],
  ])
    assert.throws(() => new Worker().reportMetrics(metrics), message);
  assert.throws(() => new Worker({ metrics: () => ({}) }).reportMetrics({}), /callback/);

  await assert.rejects(client.call("work", "", { key: "a", routingKey: "b" }), /the same option/);
  await assert.rejects(client.call("work", "", { labels: { "a=b": "c" } }), /no `=`/);
  await assert.rejects(client.call("work", "", { cost: 2 ** 32 }), /`cost` must be/);
  await assert.rejects(client.submit("work", "", { cost: 1.5 }), /`cost` must be/);
  await assert.rejects(client.submit("work", "", { routingKey: "" }), /`routingKey` must be/);
});
