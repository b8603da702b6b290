// Submitting many tasks, finding and retrying them, queues and schedules.
import assert from "node:assert/strict";
import { once } from "node:events";

import { ConflictError, NotFoundError, PermanentError, SubmitManyError } from "quorate";

import { all, cluster, patient, problem, range, scenario, until } from "./support.js";

const idsOf = async (tasks) => (await all(tasks)).map(({ id }) => id);

scenario("submitMany keeps the order across batches", async ({ client, proxy }) => {
  const batches = [];
  const { client: own } = await proxy(({ url }, _response, body) => {
    if (url.startsWith("/v1/tasks?")) batches.push([JSON.parse(body).tasks.length, body.length]);
  });
  const inputs = [...range(1_030).map(String), ...range(20).map((n) => `${n}`.padEnd(60_000))];
  const ids = await own.submitMany("a", inputs.values(), { queue: "bulk" });
  const tasks = new Map((await all(client.tasks({ queue: "bulk" }))).map((one) => [one.id, one]));
  assert.equal(tasks.size, inputs.length);
  assert.ok(ids.every((id, at) => tasks.get(id).spec.input.text === inputs[at]));
  assert.deepEqual(
    batches.map(([count]) => count),
    [1_024, 17, 9],
  );
  assert.ok(batches.every(([, bytes]) => bytes < 1 << 20));

  const key = "k".repeat(256);
  const [blob] = await client.submitMany("a", [Buffer.alloc(70_000)], { key });
  assert.equal((await client.task(blob)).spec.input.size, 70_000);
  assert.deepEqual(await client.submitMany("a", []), []);
  await assert.rejects(client.submitMany("a", "text"), /`inputs` must be an array/);
  await assert.rejects(client.submitMany("a", [1, NaN]), /input 1: cannot encode NaN/);
  await assert.rejects(client.submitMany("a", [1], { delay: 5 }), /no option `delay`/);
});

scenario("submitMany tells which tasks were accepted", async ({ client, proxy }) => {
  const inputs = range(20).map((n) => `${n}`.padEnd(60_000));
  let batches = 0;
  const { client: own } = await proxy(
    (_request, response) =>
      ++batches === 2 && response.writeHead(507).end(JSON.stringify(problem("full", 507))),
  );
  const error = await own.submitMany("a", inputs).catch((error) => error);
  assert.ok(error instanceof SubmitManyError);
  assert.equal(error.kind, "full");
  assert.match(error.message, /11 of 20 tasks are known to be accepted.*same inputs and options/);
  assert.deepEqual(error.ids, [...(await idsOf(client.tasks())), ...Array(9).fill(undefined)]);
  const ids = await own.submitMany("a", inputs, { key: error.key });
  assert.deepEqual(ids.slice(0, 11), error.ids.slice(0, 11));
  assert.deepEqual(await idsOf(client.tasks()), ids);

  // The node refuses one task of a batch, and accepts those around it.
  await client.submit("a", "another task", { key: "k/1" });
  await assert.rejects(client.submitMany("a", range(3), { key: "k" }), (error) => {
    assert.deepEqual([error.kind, error.ids.map(Boolean)], ["conflict", [true, false, true]]);
    return error.message.startsWith("input 1: ") && error.cause instanceof ConflictError;
  });
});

scenario("submitMany repeats only the tasks that a busy node refused", async ({ proxy }) => {
  const sent = [];
  const { client } = await proxy((_request, response, body) => {
    const keys = JSON.parse(body).tasks.map((task) => task.idempotency_key);
    const tasks = [{ submitted: { id: "first" } }, { problem: problem("busy", 429) }];
    return sent.push(keys) === 1 && response.end(JSON.stringify({ tasks }));
  });
  const ids = await client.submitMany("a", range(2), { key: "k" });
  assert.deepEqual(sent, [["k/0", "k/1"], ["k/1"]]);
  assert.match(ids.join(), /^first,t[0-9a-f]{16}$/);
});

scenario("tasks are found by each filter", async ({ client }) => {
  const first = await client.submit(["a", "b"], "", { labels: { user: "7", kind: "x=y" } });
  const second = await client.submit("a", "", { labels: { user: "8" }, queue: "mail" });
  const third = await client.submit("c");
  await client.cancel(third);
  for (const [filters, ids] of [
    [undefined, [first, second, third]],
    [{ state: "cancelled" }, [third]],
    [{ queue: "mail" }, [second]],
    [{ labels: { user: "7", kind: "x=y" } }, [first]],
    [{ labels: { user: null } }, [first, second]],
    [{ capability: "a" }, [first, second]],
    [{ capability: ["a", "b"] }, [first]],
    [{ newest: true, limit: 2 }, [third, second]],
    [{ limit: 0 }, []],
  ]) {
    assert.deepEqual(await idsOf(client.tasks(filters)), ids, JSON.stringify(filters));
  }
  assert.match((await client.why(second)).waits, /no live agent/);
});

scenario("dead letters are retried and removed", async ({ client, serve }) => {
  let isBroken = true;
  serve({
    a() {
      if (isBroken) throw new PermanentError("broken");
      return "repaired";
    },
  });
  const [one, other] = await client.submitMany("a", range(2));
  const labelled = await client.submit("a", "", { labels: { user: "7" } });
  for (const id of [one, other, labelled]) await client.wait(id, patient);
  assert.match((await client.why(one)).decisions[0].ended, /PermanentError: broken/);
  isBroken = false;

  // Each of these would otherwise select every dead letter.
  for (const filters of [{ label: "user=7" }, { labels: new Map() }, { labels: { user: 7 } }, 7]) {
    await assert.rejects(client.retryAll(filters), { kind: "invalid" });
  }
  await client.retry(one);
  assert.deepEqual(await client.retryAll({ labels: { user: "7" } }), { count: 1, skipped: 0 });
  for (const id of [one, labelled])
    assert.equal((await client.result(id, patient)).text, "repaired");
  assert.deepEqual(await idsOf(client.tasks({ state: "dead-letter" })), [other]);
  await client.remove(other);
  await assert.rejects(client.task(other), NotFoundError);
});

scenario("a paused queue holds its tasks back", async ({ client, serve }) => {
  serve({ a: () => "done" });
  await client.pauseQueue("mail");
  const held = await client.submit("a", "", { queue: "mail" });
  await client.result(await client.submit("a"), patient);
  const queues = (await client.queues()).map(({ name, paused, depth }) => [name, paused, depth]);
  assert.deepEqual(queues, [
    ["default", false, 0],
    ["mail", true, 1],
  ]);
  await client.resumeQueue("mail");
  await client.result(held, patient);
  const { paused, counts } = await client.queue("mail");
  assert.deepEqual([paused, counts.completed], [false, 1]);
});

scenario("a schedule submits its task", async ({ client }) => {
  const options = { timeZone: "Europe/Berlin", paused: true, queue: "q", attempts: 7 };
  const added = await client.addSchedule("tick", "* * * * * *", "a", { n: 1 }, options);
  assert.deepEqual([added.time_zone, added.paused, added.fired], ["Europe/Berlin", true, 0]);
  await assert.rejects(client.addSchedule("tick", "@daily", "a"), ConflictError);
  for (const wrong of [{ delayMs: 1 }, { timezone: "UTC" }]) {
    const message = RegExp(Object.keys(wrong)[0]);
    await assert.rejects(client.addSchedule("b", "@daily", "a", "", wrong), { message });
  }
  await client.resumeSchedule("tick");
  const id = await until(async () => (await client.schedule("tick")).last_task);
  const { spec } = await client.task(id);
  assert.deepEqual([spec.input.text, spec.queue, spec.retry.attempts_max], ['{"n":1}', "q", 7]);
  await client.pauseSchedule("tick");
  const listed = (await client.schedules()).map(({ name, paused }) => [name, paused]);
  assert.deepEqual(listed, [["tick", true]]);
  await client.removeSchedule("tick");
  await assert.rejects(client.schedule("tick"), NotFoundError);
});

scenario("a cron expression that is probably misread gives a warning", async ({ client }) => {
  const warned = once(process, "warning");
  await client.addSchedule("slow", "*/45 * * * *", "a", "", { paused: true });
  const [{ name, message }] = await warned;
  assert.equal(name, "QuorateWarning");
  assert.match(message, /^schedule slow: .*@every 45m/);
});

scenario("a listing and a tree report the tasks that they skipped", async ({ proxy }) => {
  const { client } = await proxy((_request, response) =>
    response
      .writeHead(200, { "quorate-warning": "skipped 2 completed tasks" })
      .end(JSON.stringify({ tasks: [], truncated: false })),
  );
  for (const read of [() => all(client.tasks()), () => client.tree("t0-1")]) {
    const warned = once(process, "warning", { signal: AbortSignal.timeout(60_000) });
    await read();
    assert.match((await warned)[0].message, /skipped 2/);
  }
});

scenario("a task is found by its idempotency key", async ({ client }) => {
  const id = await client.submit("order", "", { key: "order 17/a" });
  await client.submit("order", "", { key: "order 17" });
  const find = async (filters) => (await all(client.tasks(filters))).map((task) => task.id);
  assert.deepEqual(await find({ key: "order 17/a" }), [id]);
  assert.deepEqual(await find({ key: "order 17/a", state: "completed" }), []);
  assert.deepEqual(await find({ key: "order 18" }), []);
});

scenario("waits for results share a connection", async ({ client, serve, proxy }) => {
  const sockets = new Set();
  const relay = await proxy(({ socket }) => void sockets.add(socket));
  serve({ echo: (job) => job.text });

  for (const n of range(10)) await relay.client.result(await client.submit("echo", n));
  // Load only costs a connection for each stream that ends late.
  assert.ok(sockets.size < 10, `the waits took ${sockets.size} connections`);
});

scenario("a wait ends although a proxy keeps its stream open", async ({ proxy }) => {
  const id = "t0000000000000001";
  const { client } = await proxy((_request, response) => {
    const ended = { id, task: { id, state: "cancelled" } };
    response.writeHead(200, { "content-type": "text/event-stream" });
    response.write(`event: task\ndata: ${JSON.stringify(ended)}\n\n`);
    return true;
  });
  assert.equal((await client.wait(id)).state, "cancelled");
});

scenario("a long listing takes large pages after the first", async ({ client, proxy }) => {
  const numbers = range(300);
  await client.submitMany("nobody", numbers);
  const puts = numbers.map((number) => ({ put: { key: `k/${number}`, value: { text: "" } } }));
  for (const at of [0, 100, 200]) await client.txn([], puts.slice(at, at + 100));

  // A set leaves out the repeats of a slow request.
  const urls = new Set();
  const { client: spied } = await proxy(({ url }) => void urls.add(url));
  assert.equal((await all(spied.tasks())).length, 300);
  assert.equal((await all(spied.tasks({ limit: 250 }))).length, 250);
  assert.equal((await spied.keys("k/")).entries.length, 300);

  const limits = [...urls].map((url) => new URL(url, cluster.url).searchParams.get("limit"));
  assert.deepEqual(limits, ["100", "1000", "150", "100", "1000"]);
});
