/** Uses each kind of request of the TypeScript library, through a proxy that rewrites the responses. */

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";

import * as quorate from "quorate";

const patient = { timeoutMs: 120_000 };
const lasting = { ttlMs: patient.timeoutMs };

async function all<T>(iterable: AsyncIterable<T>): Promise<T[]> {
  const items: T[] = [];
  for await (const item of iterable) items.push(item);
  return items;
}

function expectField<T, K extends keyof T>(items: T[], field: K, expected: unknown[]): void {
  assert.deepEqual(
    items.map((item) => item[field]),
    expected,
  );
}

async function flow(job: quorate.WorkflowJob): Promise<unknown> {
  const step = await job.step("step", () => 1);
  const child = await job.spawn("child", "echo", "two");
  return [step, child.text, (await job.waitForSignal("go")).text, job.fairnessKey];
}

async function tasks(client: quorate.Client): Promise<void> {
  const large = "x".repeat(70_000);
  const ids = await Promise.all(["a", "b", large].map((input) => client.submit("echo", input)));
  ids.push(...(await client.submitMany("echo", ["c"])));
  const results = await Promise.all(ids.map((id) => client.result(id)));
  expectField(results, "text", ["a", "b", large, "c"]);
  assert.ok(process.env.UNKNOWN_FIELD! in (await client.wait(ids[0]!)).spec);
  expectField(await all(client.follow(ids[0]!)), "text", ["a"]);
  assert.equal(await client.progress(ids[0]!), undefined);
  assert.ok((await client.why(ids[0]!)).decisions.length > 0);

  const id = await client.submit("nobody", "", { queue: "idle", labels: { a: "b" } });
  expectField(await all(client.tasks({ labels: { a: "b" } })), "id", [id]);
  assert.equal((await client.queue("idle")).counts.queued, 1);
  assert.ok((await client.queues()).some(({ name }) => name === "idle"));
  assert.equal(await client.cancelAll({ queue: "idle" }), 1);
  assert.equal((await client.retryAll({ state: "cancelled", queue: "idle" })).count, 1);
}

async function workflows(client: quorate.Client): Promise<void> {
  const id = await client.submit("flow", "", { fairnessKey: "k" });
  while (!(await client.task(id)).waiting?.on.includes("go")) await setTimeout(50);
  await client.signal(id, "go", "three");

  assert.deepEqual((await client.result(id)).json(), [1, "two", "three", "k"]);
  expectField(await client.journal(id), "name", ["step", "child", "go"]);
  expectField((await client.tree(id)).tasks, "depth", [0, 1]);

  const members = (await client.tree(id)).tasks;
  await client.remove(id, { tree: true });
  for (const member of members) await assert.rejects(client.task(member.id), quorate.NotFoundError);

  const graph = await client.submitGraph({
    first: { capability: "echo", input: "a" },
    second: { capability: "echo", after: "first" },
  });
  assert.deepEqual(Object.keys(graph), ["first", "second"]);
  assert.equal((await client.result(graph.second)).text, "a");
}

async function schedulesAndQuotas(client: quorate.Client): Promise<void> {
  await client.addSchedule("nightly", "@daily", "nobody", "", { overlap: "skip" });
  assert.deepEqual((await client.schedules()).map(quorate.overlapOf), ["skip"]);

  await client.setQuota("caps", { running: 100, stored: { keys: 100 } });
  const [caps] = await client.quotas();
  assert.deepEqual([caps?.quota.running, caps?.quota.stored?.keys], [100, 100]);
}

async function calls(client: quorate.Client): Promise<void> {
  assert.equal((await client.call("echo", "a", patient)).text, "a");
  assert.deepEqual(await all(client.stream("echo", "b", patient).text()), ["b"]);
  const gather = { ...patient, capability: "echo", replies: true };
  assert.equal((await client.broadcast("all", "c", gather)).replies[0]?.result?.text, "c");

  for await (const leader of client.watchSwarmLeader("all")) {
    if (!leader) continue;
    expectField((await client.swarm("all")).members, "name", [leader.name]);
    break;
  }
}

async function keys(client: quorate.Client): Promise<void> {
  const changes = await client.watch("app/", { prefix: true });
  const lock = await client.lock("app/lock", lasting);
  await client.put("app/a", "1", { lease: lock.lease });
  expectField((await client.keys("app/")).entries, "text", ["1"]);
  const { results } = await client.txn([], [{ get: { key: "app/a" } }]);
  assert.equal((results[0] as { got: { value: { text: string } } }).got.value.text, "1");
  assert.equal(await client.delete("app/a"), true);
  await lock.release();
  for (const text of ["1", undefined]) {
    const { done, value } = await changes.next();
    assert.ok(!done);
    assert.equal(value.entry?.text, text);
  }
  await changes.return();

  const states = await client.gossipWatch("app/");
  assert.equal((await client.gossipPut("app/a", "1")).siblings, 1);
  for await (const entry of states) {
    expectField(entry.values, "text", ["1"]);
    assert.deepEqual(await client.gossipKeys("app/"), [entry]);
    break;
  }
}

async function errors(client: quorate.Client): Promise<void> {
  assert.equal(await client.get("app/missing"), undefined);
  const missing = { name: "NotFoundError", message: RegExp(process.env.REWORDED!) };
  await assert.rejects(client.wait("t00000000ffffffff"), missing);

  await client.put("app/b", "1");
  await assert.rejects(client.put("app/b", "2", { ifAbsent: true }), quorate.ConflictError);
  await client.submitMany("nobody", ["a"], { key: "batch" });
  await assert.rejects(client.submitMany("nobody", ["b"], { key: "batch" }), { kind: "conflict" });

  const lock = await client.lock("app/held", lasting);
  for (const timeoutMs of [0, 100]) {
    await assert.rejects(client.lock("app/held", { timeoutMs }), quorate.TimedOutError);
  }
  await lock.release();
}

export async function tour(name: string): Promise<void> {
  const worker = new quorate.Worker({ name, concurrency: 4, swarms: ["all"] });
  worker.task("echo", (job) => job.data).task("flow", flow);
  const running = worker.run();

  const client = new quorate.Client(patient);
  for (const part of [tasks, workflows, schedulesAndQuotas, calls, keys, errors]) {
    await part(client);
  }

  worker.stop();
  await running;
}
