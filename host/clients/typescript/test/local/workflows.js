// Workflows: steps, children, waits and graphs.
import assert from "node:assert/strict";

import { ConflictError } from "quorate";

import { all, patient, paused, range, scenario, until, waiting } from "./support.js";

const run = async (client, ...task) => client.result(await client.submit(...task), patient);

scenario("an order runs each step once, and holds no slot", async ({ client, serve, warnings }) => {
  const effects = [];
  const effect = (name, value) => () => (effects.push(name), value);
  const keys = new Set();
  serve({
    ship: (job) => `shipped ${job.text}`,
    async order(job) {
      keys.add(job.key("charge"));
      const { items, timeoutMs } = job.json();
      const charge = await job.step("charge", effect("charge", { at: new Date(0) }));
      assert.deepEqual(charge, { at: new Date(0) });
      const results = await job.all(items.map((item, i) => job.spawn(`ship/${i}`, "ship", item)));
      const approval = await job.waitForSignal("approval", { timeoutMs });
      if (!approval) return job.step("refund", effect("refund", "refunded"));
      assert.equal(await job.step("notify", effect("notify")), undefined);
      await job.sleep("cool-off", 50);
      return [approval.json().by, ...results.map(({ name, text }) => `${name}: ${text}`)];
    },
  });
  const id = await client.submit("order", { items: ["book", "pen"], timeoutMs: 86_400_000 });
  await waiting(client, id, "approval");
  assert.equal((await run(client, "order", { items: [], timeoutMs: 1 })).text, "refunded");
  await client.signal(id, "approval", { by: "finance" });
  const shipped = ["ship/0: shipped book", "ship/1: shipped pen"];
  assert.deepEqual((await client.result(id, patient)).json(), ["finance", ...shipped]);
  assert.deepEqual(effects, ["charge", "charge", "refund", "notify"]);
  assert.equal(keys.size, 2);

  const kinds = (await client.journal(id)).map(({ kind }) => kind);
  assert.deepEqual(kinds, ["step", "child", "child", "signal", "step", "sleep"]);
  const tree = (await client.tree(id)).tasks.map(({ depth, workflow }) => [depth, workflow.name]);
  assert.deepEqual(tree.flat(), [0, undefined, 1, "ship/0", 1, "ship/1"]);
  assert.equal((await all(client.tasks({ roots: true }))).length, 2);
  await assert.rejects(client.signal(id, "late"), ConflictError);
  assert.doesNotMatch(warnings.join("\n"), /failed|not recorded/);

  await client.remove(id);
  assert.equal((await all(client.tasks())).length, 1);
});

scenario("one slot serves a parent and its children", async ({ client, serve }) => {
  serve({
    double: (job) => 2 * job.json(),
    async parent(job) {
      const children = range(100).map((n) => job.spawn(`double/${n}`, "double", n));
      return (await job.all(children)).map((result) => result.json());
    },
  });
  const id = await client.submit("parent");
  const doubled = range(100).map((n) => 2 * n);
  assert.deepEqual((await client.result(id, patient)).json(), doubled);
  assert.equal((await client.task(id)).attempts, 2);
});

scenario("a journal may span several writes and pages", async ({ client, serve }) => {
  let runs = 0;
  serve({
    async wide(job) {
      const steps = range(1_100).map((n) => job.step(`step/${n}`, () => (runs++, n)));
      const values = await Promise.all(steps);
      await job.waitForSignal("go");
      return values;
    },
  });
  const id = await client.submit("wide");
  await waiting(client, id, "go");
  await client.signal(id, "go");
  assert.deepEqual((await client.result(id, patient)).json(), range(1_100));
  assert.equal(runs, 1_100);
  assert.equal((await client.journal(id)).length, 1_101);
});

scenario("a handler that is not strict may gain and reorder steps", async ({ client, serve }) => {
  const ran = [];
  let names = ["a", "b"];
  async function changing(job) {
    const values = [];
    for (const name of names) values.push(await job.step(name, () => name + ran.push(name)));
    await job.waitForSignal("go");
    return values;
  }
  serve({ changing: [changing, { strict: false }] });
  const id = await client.submit("changing");
  await waiting(client, id, "go");
  names = ["c", "b", "a"];
  await client.signal(id, "go");
  assert.deepEqual((await client.result(id, patient)).json(), ["c3", "b2", "a1"]);
});

scenario("a suspension aborts the job, and reaches no catch", async ({ client, serve }) => {
  const seen = [];
  serve({
    async careless(job) {
      job.signal.addEventListener("abort", () => seen.push("aborted"));
      return job.waitForSignal("go").catch(() => seen.push("caught"));
    },
  });
  const id = await client.submit("careless");
  await until(() => seen.length > 0);
  await client.signal(id, "go", "went");
  assert.equal((await client.result(id, patient)).text, "went");
  assert.deepEqual(seen, ["aborted"]);
});

scenario("branches proceed independently, and `first` is stable", async ({ client, serve }) => {
  const firsts = new Set();
  serve({
    gate: (job) => job.waitForSignal("open"),
    async branches(job) {
      const gates = ["x", "y"].map((name) => job.spawn(name, "gate"));
      const left = async () => {
        firsts.add((await job.first(gates)).name);
        await job.waitForSignal("left");
      };
      const [, ...results] = await Promise.all([left(), ...gates]);
      return results.map(({ text }) => text);
    },
    // The step ends only after the other branch has got its signal.
    async overlapping(job) {
      const value = job.waitForSignal("go");
      return job.step("long", async () => {
        await client.signal(job.id, "go", "arrived");
        return (await value).text;
      });
    },
  });
  const id = await client.submit("branches");
  await waiting(client, id, "y");
  const [x, y] = (await client.journal(id)).map(({ task }) => task);
  await client.signal(y, "open", "Y");
  await waiting(client, id, "left");
  await client.signal(x, "open", "X");
  await client.signal(id, "left");
  assert.deepEqual((await client.result(id, patient)).json(), ["X", "Y"]);
  assert.deepEqual([...firsts], ["y"]);
  assert.equal((await run(client, "overlapping")).text, "arrived");
});

scenario("large values become blobs", async ({ client, serve }) => {
  const large = (letter) => letter.repeat(100_000);
  serve({
    upper: (job) => job.text.toUpperCase(),
    async bulky(job) {
      const text = await job.step("make", () => large("a"));
      const upper = await job.spawn("upper", "upper", text);
      return text + upper.text + (await job.waitForSignal("more")).text;
    },
  });
  const id = await client.submit("bulky");
  await client.signal(id, "more", large("b"));
  assert.equal((await client.result(id, patient)).text, large("a") + large("A") + large("b"));
  const blobs = (await client.journal(id)).filter(({ value }) => value.blob);
  assert.equal(blobs.length, 3);
});

scenario("a graph passes results on", async ({ client, serve }) => {
  const graph = {
    join: { capability: "join", after: ["fetch", "upper"] },
    upper: { capability: "upper", after: "fetch" },
    fetch: { capability: "fetch", input: "report" },
  };
  serve({
    fetch: (job) => `${job.text}.pdf`,
    upper: (job) => job.text.toUpperCase(),
    join: async (job) => [(await job.result("fetch")).text, (await job.result("upper")).text],
    misnamed: (job) => job.step("fetch", () => 1),
  });
  const key = '"quarterly" report';
  const ids = await client.submitGraph(graph, { key });
  assert.deepEqual((await client.result(ids.join, patient)).json(), ["report.pdf", "REPORT.PDF"]);
  assert.deepEqual(await client.submitGraph(graph, { key }), ids);

  const misnamed = { capability: "misnamed", after: "fetch" };
  const { last } = await client.submitGraph({ fetch: graph.fetch, last: misnamed });
  assert.match((await paused(client, last)).error, /is a dependency .* not a step/);

  const cycle = { a: { capability: "a", after: "b" }, b: { capability: "a", after: "a" } };
  await assert.rejects(client.submitGraph(cycle), /cycle/);
  await assert.rejects(client.submitGraph({ a: { capability: "a", afer: "b" } }), /`afer`/);
});

scenario("a misused workflow method fails its task for good", async ({ client, serve }) => {
  const one = () => 1;
  const misuses = [
    [/"a" is used twice/, async (job) => [await job.step("a", one), await job.sleep("a", 1)]],
    [/`map` failed: its result cannot be stored/, (job) => job.step("map", () => new WeakMap())],
    [/"outer" calls a workflow method/, (job) => job.step("outer", () => job.step("inner", one))],
    [/`name` must be/, (job) => job.step("$cancel", one)],
    [/`body` must be a function/, (job) => job.step("a", Promise.resolve())],
    [/no option `retry`/, (job) => job.step("a", one, { retry: 1 })],
    [/`ms` must be/, (job) => job.sleep("a")],
    [/`options` must be an object/, (job) => job.waitForSignal("a", 5)],
    [/no option `key`/, (job) => job.spawn("a", "a", "", { key: "k" })],
    [/expected a list/, (job) => job.all(["a"])],
    [/at least one child/, (job) => job.first([])],
    [/no completed dependency `a`/, (job) => job.result("a")],
    [/cannot use the journal/, (job) => job.sleep("a", 1e15)],
  ];
  serve({ misuse: (job) => misuses[job.json()][1](job) }, { onFailure: "fail" });
  for (const [index, [message]] of misuses.entries()) {
    const task = await client.wait(await client.submit("misuse", index), patient);
    assert.match(task.error, message);
    assert.deepEqual([task.state, task.attempts], ["dead-letter", 1]);
  }
  await assert.rejects(client.call("misuse", 0, patient), /a call has no journal/);
});

scenario("a step without a result is recorded as JSON", async ({ client, serve }) => {
  const results = [];
  serve({
    async empty(job) {
      results.push([await job.step("undefined", () => {}), await job.step("null", () => null)]);
      await job.waitForSignal("go");
    },
  });
  const id = await client.submit("empty");
  await waiting(client, id, "go");
  const steps = (await client.journal(id)).filter(({ kind }) => kind === "step");
  assert.deepEqual(steps.map(({ value }) => JSON.parse(value.text)), [null, null]);
  await client.signal(id, "go");
  await client.result(id, patient);
  assert.deepEqual(results, [[undefined, null], [undefined, null]]);
});

scenario("a name cannot change its kind", async ({ client, serve }) => {
  serve({
    async changed(job) {
      if (job.attempt === 1) await job.waitForSignal("a");
      await job.sleep("a", 1);
    },
  });
  const id = await client.submit("changed");
  await waiting(client, id, "a");
  await client.signal(id, "a");
  assert.match((await paused(client, id)).error, /`a` is a signal in the journal, not a sleep/);
});
