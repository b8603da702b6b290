// A task that meets a limit frees its slot, and continues once there is space.
import assert from "node:assert/strict";

import { gate, problem, range, scenario, turns, until } from "./support.js";

const echo = (job) => job.text;
const ONCE = { attempts: 1 };

/** The worker has one slot, so the other task shows that the first holds none. */
async function assertWaitsWithoutSlot(client, id, reason) {
  await until(async () => JSON.stringify(await client.why(id)).includes(reason));
  assert.equal((await client.run("echo", "other work")).text, "other work");
}

/** A proxy that refuses the journal writes, or the other requests, that have `text`, while `isFull`. */
async function limited(proxy, text, kind, detail) {
  const status = kind === "busy" ? 429 : 507;
  const limit = { isFull: true, refusals: 0 };
  const refuses = (request) => limit.isFull && request.includes(text) && ++limit.refusals > 0;

  const onRequest = (request) =>
    request.kind === "Write" && refuses(request.text) && request.refuse(kind, status, detail);
  const answer = JSON.stringify({ ...problem(kind, status), detail });
  const { url } = await proxy(
    (request, response) => refuses(request.url) && response.writeHead(status).end(answer),
    { frames: { onRequest } },
  );
  return Object.assign(limit, { url });
}

const LARGE = "x".repeat(100_000);
const LIMITS = [
  ["session queue or outbox", "Send", "busy", (job) => job.send("next", "log", "a")],
  ["table of tasks", "Child", "busy", (job) => job.spawn("next", "echo")],
  ["disk", "/v1/blobs", "busy", (job) => job.spawn("next", "echo", LARGE)],
  ["memory for journals", "Sleep", "full", (job) => job.sleep("next", 1)],
];

for (const [name, text, kind, next] of LIMITS) {
  scenario(`a task waits for space in a full ${name}`, async ({ client, serve, proxy }) => {
    const limit = await limited(proxy, text, kind, name);
    const ran = [];
    async function work(job) {
      try {
        await job.step("before", () => ran.push("before"));
        await next(job);
        await job.step("after", () => ran.push("after"));
      } finally {
        ran.push("cleanup");
      }
    }
    const { stop } = serve({ work, echo }, { url: limit.url });

    const id = await client.submit("work", "", ONCE);
    await assertWaitsWithoutSlot(client, id, name);
    limit.isFull = false;
    await client.result(id);
    assert.deepEqual(ran, ["before", "after", "cleanup"]);
    await stop();
  });
}

scenario("sends wait for space under a cap, and keep their order", async ({ client, serve }) => {
  await client.setQuota("cap", { stored: { keys: 1 } });
  await client.put("only", "");
  const got = [];
  const work = (job) => job.all(range(5).map((n) => job.send(`send/${n}`, "log", "a", n)));
  serve({ work, echo, log: turns((_job, n) => got.push(n)) });

  const id = await client.submit("work", "", ONCE);
  await assertWaitsWithoutSlot(client, id, "keys");
  await client.removeQuota("cap");
  await client.result(id);
  await client.result(await client.session("log", "a").send(5));
  assert.deepEqual(got, range(6));
});

scenario("a step beside a send that finds no space is recorded", async (context) => {
  const { client, serve, proxy } = context;
  const limit = await limited(proxy, "Send", "busy", "no space");
  const refused = gate();
  let charges = 0;
  async function work(job) {
    const charge = job.step("charge", () => refused.opened.then(() => ++charges));
    await job.step("prepare", () => undefined);
    await job.all([charge, job.send("notify", "log", "a")]);
  }
  const { stop } = serve({ work, echo }, { url: limit.url });

  const id = await client.submit("work", "", ONCE);
  refused.open(await until(() => limit.refusals));
  await assertWaitsWithoutSlot(client, id, "no space");
  limit.isFull = false;
  await client.result(id);
  assert.equal(charges, 1);
  await stop();
});

scenario("a step's result is kept until there is space", async (context) => {
  const { client, serve, warnings } = context;
  await client.setQuota("cap", { stored: { blob_bytes: 1 } });
  let runs = 0;
  async function work(job) {
    for (const name of ["a", "b"]) await job.step(name, () => LARGE + ++runs);
  }
  serve({ work, echo }, { concurrency: 2 });

  const id = await client.submit("work", "", ONCE);
  await until(() => warnings.length);
  await client.run("echo");
  await client.removeQuota("cap");
  await client.result(id);
  assert.equal(runs, 2);
});

scenario("a drain outlasts its timeout while a step's result has no space", async (context) => {
  const { client, serve, proxy } = context;
  const limit = await limited(proxy, "charge", "full", "no space");
  let charges = 0;
  const work = (job) => job.step("charge", () => ++charges);
  const old = serve({ work }, { url: limit.url, drainTimeoutMs: 0 });

  const id = await client.submit("work");
  await until(() => limit.refusals >= 3);
  const stopped = old.stop();
  const before = limit.refusals;
  await until(() => limit.refusals >= before + 3);
  serve({ work });
  limit.isFull = false;
  await Promise.all([stopped, client.result(id)]);
  assert.equal(charges, 1);
});

scenario("a running step gets its message once there is space", async (context) => {
  const { client, serve, proxy, warnings } = context;
  const limit = await limited(proxy, "Send", "busy", "no space");
  const received = gate();
  async function work(job) {
    const reply = job.step("reply", () => received.opened);
    await job.step("prepare", () => undefined);
    await job.all([reply, job.send("ask", "log", "a", 1)]);
  }
  const log = turns(() => received.open());
  const { stop } = serve({ work, log }, { url: limit.url, concurrency: 2 });

  const id = await client.submit("work", "", ONCE);
  await until(() => warnings.length);
  limit.isFull = false;
  await client.result(id);
  await stop();
});

for (const [name, end] of [
  ["result", () => LARGE],
  ["state", (job) => job.state.set("large", LARGE)],
]) {
  scenario(`a workflow's ${name} waits for space`, async ({ client, serve, proxy }) => {
    const limit = await limited(proxy, "/v1/blobs", "full", "no space");
    let runs = 0;
    const work = turns((job) => job.step("only", () => ++runs).then(() => end(job)));
    const { stop } = serve({ work, echo }, { url: limit.url });

    const id = await client.session("work", "a").send(1, ONCE);
    await assertWaitsWithoutSlot(client, id, "no space");
    limit.isFull = false;
    await client.result(id);
    assert.equal(runs, 1);
    await stop();
  });
}
