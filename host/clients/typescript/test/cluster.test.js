// Tests of the installed package against a real cluster. Run them with host/clients/test.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createHash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";

import { Client, ConflictError, NotFoundError, TimedOutError, withTraceparent } from "quorate";

const patient = { timeoutMs: 120_000 };
const lasting = { ttlMs: patient.timeoutMs };
const client = new Client(patient);
const range = (count) => [...Array(count).keys()];
const result = (id) => client.result(id, patient);
const next = async (changes) => (await changes.next()).value;

async function until(condition) {
  for (
    const deadline = Date.now() + patient.timeoutMs;
    Date.now() < deadline;
    await setTimeout(50)
  ) {
    const value = await condition();
    if (value) return value;
  }
  assert.fail("the condition did not become true");
}

/** Waits a TTL out. A stalled machine can miss a short one, so a failure is tried with a longer one. */
async function withSomeTtl(body) {
  for (const ttlMs of [2_000, 8_000]) {
    try {
      return await body(ttlMs);
    } catch (error) {
      console.warn(`failed with a TTL of ${ttlMs} ms: ${error}`);
    }
  }
  await body(32_000);
}

/** Runs a function whose workers, capabilities and keys are its own. */
function isolated(body) {
  const name = randomBytes(4).toString("hex");
  const children = [];
  const start = (options = {}, file = "worker.js") => {
    const line = [fileURLToPath(new URL(file, import.meta.url)), name, JSON.stringify(options)];
    const child = spawn(process.execPath, line, { stdio: ["ignore", "ignore", "inherit"] });
    children.push(child);
    return child;
  };
  const submit = (handler, input, options) =>
    client.submit(`${name}.${handler}`, input, { heartbeatTimeoutMs: lasting.ttlMs, ...options });
  const key = (suffix) => until(() => client.get(`${name}/${suffix}`));
  return body({ name, start, submit, key }).finally(() =>
    children.forEach((one) => one.kill("SIGKILL")),
  );
}

function scenario(title, body) {
  test(title, { timeout: 300_000 }, () => isolated(body));
}

function clientWith(env, options) {
  const before = { ...process.env };
  Object.assign(process.env, env);
  try {
    return new Client({ ...patient, ...options });
  } finally {
    for (const name of Object.keys(env)) process.env[name] = before[name] ?? "";
  }
}

test("settings and their errors", async () => {
  await assert.rejects(clientWith({}, { token: "wrong" }).get("a/b"), { kind: "unauthorized" });
  assert.throws(() => new Client({ url: "ftp://127.0.0.1" }), { kind: "config" });
  assert.throws(() => new Client({ caCert: fileURLToPath(import.meta.url) }), { kind: "config" });
  const untrusting = clientWith({ QUORATE_CA_CERT: "", QUORATE_CONTEXT: "none" });
  await assert.rejects(untrusting.get("a/b"), { kind: "tls" });
  await client.put("settings/a", "1");
  assert.equal(await clientWith({}, { namespace: "other" }).get("settings/a"), undefined);
  const saved = clientWith({ QUORATE_URL: "", QUORATE_TOKEN: "", QUORATE_CA_CERT: "" });
  assert.equal((await saved.get("settings/a")).text, "1");
  // The context does not list this spelling of the first node, so it lends no token.
  const url = process.env.QUORATE_URL.split(",")[0].replace("127.0.0.1", "localhost");
  await assert.rejects(clientWith({ QUORATE_TOKEN: "" }, { url }).get("a/b"), {
    kind: "unauthorized",
  });
});

test("a call that an overloaded node refuses is repeated after the pause", async (t) => {
  const busy = { type: "urn:quorate:problem:busy", status: 429, retry_after_ms: 300 };
  const arrivals = [];
  const server = createServer((request, response) => {
    if (arrivals.push(performance.now()) > 1) request.pipe(response);
    else response.writeHead(429).end(JSON.stringify(busy));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => (server.close(), server.closeAllConnections()));
  const own = new Client({ url: `http://127.0.0.1:${server.address().port}`, token: "unchecked" });
  assert.equal((await own.call("echo", "a", patient)).text, "a");
  assert.equal(arrivals.length, 2);
  assert.ok(arrivals[1] - arrivals[0] > 290);
});

test("a write that may have been applied is not reported as busy", async (t) => {
  const kinds = ["unavailable"];
  const server = createServer((_request, response) => {
    const type = `urn:quorate:problem:${kinds.pop() ?? "busy"}`;
    response.writeHead(503).end(JSON.stringify({ type, status: 503, retry_after_ms: 300 }));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => (server.close(), server.closeAllConnections()));
  const url = `http://127.0.0.1:${server.address().port}`;
  const own = new Client({ url, token: "unchecked", timeoutMs: 800 });
  await assert.rejects(own.delete("a/b"), { kind: /^(unavailable|timeout)$/ });
});

test("keys and watches", async () => {
  const stop = new AbortController();
  const changes = await client.watch("kv/", { prefix: true, signal: stop.signal });
  const odd = "kv/../é ?#%+";
  const first = await client.put(odd, Uint8Array.of(255, 0), { ifAbsent: true });
  assert.deepEqual([...(await client.get(odd)).data], [255, 0]);
  await assert.rejects(client.put(odd, "", { ifAbsent: true }), ConflictError);
  await client.put(odd, { n: 1 }, { ifVersion: 1 });
  assert.deepEqual(
    (await client.keys("kv/")).entries.map((entry) => entry.json()),
    [{ n: 1 }],
  );
  assert.deepEqual([await client.delete(odd), await client.delete(odd)], [true, false]);
  for (const version of [1, 2, undefined])
    assert.equal((await next(changes)).entry?.version, version);
  const last = changes.next();
  stop.abort();
  assert.ok((await last).done);
  for await (const change of await client.watch(odd, { after: first })) {
    assert.equal(change.entry.version, 2);
    break;
  }

  for (const batch of range(3)) {
    const puts = range(50).map((n) => ({ put: { key: `page/${batch}-${n}`, value: "x" } }));
    assert.ok((await client.txn([], puts)).held);
  }
  assert.equal((await client.keys("page/")).entries.length, 150);
  const lease = await client.lease("kv", lasting);
  await client.put("kv/leased", "", { lease });
  assert.ok(await client.get("kv/leased"));
  await lease.release();
  assert.equal(await client.get("kv/leased"), undefined);
});

test("locks exclude, fence and notice their loss", async () => {
  const tokens = [];
  const increment = async (lock) => {
    await client.put("lock/count", ((await client.get("lock/count"))?.json() ?? 0) + 1);
    tokens.push(lock.token);
  };
  await Promise.all(range(8).map(() => client.withLock("lock/a", increment, lasting)));
  assert.equal((await client.get("lock/count")).json(), 8);
  assert.deepEqual(
    tokens,
    [...new Set(tokens)].sort((a, b) => a - b),
  );
  await withSomeTtl((ttlMs) => {
    const outlast = async (lock) => {
      for (const timeoutMs of [0, ttlMs + 1_000]) {
        const rival = client.withLock("lock/a", () => {}, { ...lasting, timeoutMs });
        await assert.rejects(rival, TimedOutError);
      }
      assert.ok(!lock.lost);
      await client.request("DELETE", `/v1/leases/${lock.lease.id}`);
      await until(() => lock.signal.aborted);
    };
    return assert.rejects(client.withLock("lock/a", outlast, { ttlMs }), { name: "LockLostError" });
  });
});

test("submit options", async () => {
  const record = async (options) => client.task(await client.submit("nobody", "", options));
  const [notBefore, deadline] = [new Date("2100-01-01Z"), new Date("2100-01-02T03:04:05.006Z")];
  const { spec } = await record({
    ...{ queue: "q", priority: 0, notBefore, deadline, attempts: 7, backoffMs: 60_000 },
    ...{ queueTimeoutMs: 400_000, startTimeoutMs: 3_000, runTimeoutMs: 2_500 },
    fields: { retry: { jitter_ppm: 0 }, retention_ms: 9 },
  });
  assert.deepEqual([spec.queue, spec.priority, spec.retention_ms], ["q", 0, 9]);
  assert.deepEqual([spec.not_before, spec.deadline], [notBefore * 1_000, deadline * 1_000]);
  const retry = { attempts_max: 7, backoff_ms: 60_000, backoff_max_ms: 60_000, jitter_ppm: 0 };
  assert.deepEqual(spec.retry, retry);
  assert.deepEqual(spec.timeouts, { queue_ms: 400_000, start_ms: 3_000, run_ms: 2_500 });
  const delayed = await record({ delayMs: 90_000, backoffMaxMs: 1_000, labels: { late: "a b" } });
  assert.equal(delayed.spec.not_before - delayed.created, 90_000_000);
  assert.equal(delayed.spec.retry.backoff_max_ms, 1_000);
  const page = await client.request("GET", "/v1/tasks?state=queued", undefined, {
    label: "late=a b",
  });
  assert.deepEqual(page.tasks.map((task) => task.id).join(), delayed.id);
});

scenario("tasks, calls and broadcasts", async ({ name, start, submit }) => {
  const echo = `${name}.echo`;
  const waiting = await submit("echo", "once", { key: "k" });
  assert.equal(await submit("echo", "once", { key: "k" }), waiting);
  await assert.rejects(client.result(waiting, { timeoutMs: 100 }), TimedOutError);
  await assert.rejects(client.call(echo, "", { timeoutMs: 100 }), TimedOutError);
  await assert.rejects(client.wait("t00000000ffffffff"), NotFoundError);
  start();
  const inputs = ["", "\ufeffé", [255, 0], randomBytes(65_537), randomBytes(900_000)];
  for (const data of inputs.map((input) => Buffer.from(input))) {
    assert.ok(data.equals((await result(await submit("echo", data))).data));
    assert.ok(data.equals((await client.call(echo, data, patient)).data));
  }
  const { replies } = await client.broadcast(name, "all", { capability: echo, replies: true, ...patient });
  assert.deepEqual(
    replies.map((reply) => reply.result.text),
    ["all"],
  );
  assert.equal((await client.broadcast(name, "news", { capability: echo, ...patient })).delivered, 1);
  await until(async () => (await client.get(`${name}/heard`)).text === "news");
  const many = await Promise.all(range(50).map(async (n) => result(await submit("echo", n))));
  assert.deepEqual(
    many.map((one) => one.json()),
    range(50),
  );
});

scenario("queues, calls and standbys", async ({ name, start, submit }) => {
  const capability = `${name}.name`;
  const unserved = await submit("name", "", { queue: "other" });
  start({ name: "primary", queues: ["own"], calls: false });
  assert.equal((await result(await submit("name", "", { queue: "own" }))).text, "primary");
  start({ name: "standby", queues: ["own"], standbyFor: "primary" });
  const standby = await until(async () => {
    const { agents } = await client.request("GET", "/v1/agents", undefined, { capability });
    return agents.find((agent) => agent.spec.name === "standby");
  });
  assert.equal(standby.status, "standby");
  await assert.rejects(client.call(capability, "", { timeoutMs: 300 }), TimedOutError);
  await client.request("POST", `/v1/agents/${standby.id}/promote`);
  assert.equal((await client.call(capability, "", patient)).text, "standby");
  const { replies } = await client.broadcast(name, "", { capability, first: 1, ...patient });
  assert.equal(replies.map((reply) => reply.result.text).join(), "standby");
  assert.equal((await client.task(unserved)).attempts, 0);
});

scenario("failures", async ({ name, start, submit }) => {
  start();
  const retried = await result(await submit("fail", "", { labels: { a: "b" }, backoffMs: 10 }));
  assert.deepEqual(retried.json(), { attempt: 2, labels: { a: "b" } });
  const id = await submit("fail", "permanent");
  await assert.rejects(result(id), { name: "TaskFailedError", message: /bad input/ });
  assert.equal((await client.task(id)).attempts, 1);
  for (const [input, message] of Object.entries({ permanent: /bad input/, huge: /limit/ })) {
    await assert.rejects(client.call(`${name}.fail`, input, patient), { kind: "agent", message });
  }
});

scenario("cancellation reaches handlers", async ({ name, start, submit, key }) => {
  start();
  const id = await submit("hold", "task");
  await key("started/task");
  await client.cancel(id);
  await key("cancelled/task");
  await assert.rejects(result(id), { kind: "cancelled" });

  const caller = new AbortController();
  const call = client.call(`${name}.hold`, "call", { timeoutMs: 300_000, signal: caller.signal });
  await key("started/call");
  caller.abort();
  await assert.rejects(call, { name: "AbortError" });
  await key("cancelled/call");
});

scenario("a trace continues through handlers", async ({ name, start }) => {
  start();
  start({}, "../otel/traced-worker.js");
  for (const capability of [`${name}.nest`, "traced"]) {
    const trace = randomBytes(16).toString("hex");
    const id = await withTraceparent(`00-${trace}-00000000000000aa-01`, () =>
      client.submit(capability),
    );
    const { parent, child, tries } = (await result(id)).json();
    const { token } = (await client.request("GET", `/v1/tasks/${id}/why`)).decisions.at(-1);
    const span = createHash("sha256").update(`${id}/${token}`).digest("hex").slice(0, 16);
    assert.equal(parent, `00-${trace}-${span}-01`);
    assert.equal((await client.task(child)).spec.trace, trace);
    if (capability === "traced") {
      assert.deepEqual(tries, [
        ["step flaky", "Error: down"],
        ["step flaky", null],
      ]);
    }
  }
});

// This test is the last, because the cluster has one node less afterwards.
scenario("a killed node loses nothing", async ({ name, start, submit }) => {
  // With two URLs, the worker starts at the node that is killed.
  const url = process.env.QUORATE_URL.split(",").slice(0, 2);
  const [worker, own] = [start({ url }), new Client(patient)];
  const changes = await own.watch("survivor/", { prefix: true });
  await own.put("survivor/before", "");
  assert.equal((await next(changes)).key, "survivor/before");
  const ids = [];
  for (const n of range(12)) ids.push(await submit("hold", n));
  const results = Promise.all(ids.map((id) => own.result(id, patient)));
  await until(async () => (await client.keys(`${name}/started/`)).entries.length);
  const lock = await own.lock("survivor/lock", lasting);
  process.kill(Number(process.env.QUORATE_TEST_PIDS.split(",")[0]), "SIGKILL");
  await own.put("survivor/after", "");
  await own.put(`${name}/go`, "");
  assert.deepEqual(
    (await results).map((one) => one.json()),
    range(12),
  );
  assert.ok(!lock.lost);
  await lock.release();
  assert.equal((await next(changes)).key, "survivor/after");
  await changes.return();
  assert.equal((await new Client().call(`${name}.echo`, "a", patient)).text, "a");
  assert.equal(worker.exitCode, null);
});
