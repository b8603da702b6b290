// Concurrent submissions share requests.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { ConflictError, TimedOutError, withTraceparent } from "quorate";

import { all, cluster, problem, range, refuse, scenario } from "./support.js";

const sizes = (sent) => sent.map(({ tasks }) => tasks?.length ?? "single");
const textOf = ({ input }) => input && Buffer.from(input.base64, "base64").toString();
const submitAll = (client, count) => range(count).map((n) => client.submit("a", `${n}`));
const settled = async (calls) => (await Promise.allSettled(calls)).map((s) => s.value ?? s.reason);

/** A proxy that records each submission's body and `traceparent`. */
async function recording(proxy, intercept = () => false, options = {}) {
  const sent = [];
  const record = ({ method, url, headers }, response, data) => {
    if (method !== "POST" || !url.startsWith("/v1/tasks?")) return false;
    const body = { ...JSON.parse(data), traceparent: headers.traceparent, bytes: data.length };
    sent.push(body);
    return intercept(body, response);
  };
  return { ...(await proxy(record, options)), sent };
}

scenario("concurrent submissions keep their own key, trace and error", async ({ proxy }) => {
  const { client, sent } = await recording(proxy);
  await client.submit("a", "first", { key: "taken" });
  await client.submit("a", "second");
  assert.deepEqual(sizes(sent), ["single", "single"]);
  assert.ok(sent.splice(0).every((body) => !("trace" in body)));

  const outcomes = await settled([
    ...submitAll(client, 4),
    client.submit("a", "other", { key: "taken" }),
    client.submit("a", "", { fields: { priority: 1n } }),
    ...range(2).map(() => client.submit("a", "twin", { key: "twin" })),
  ]);
  const [ids, [conflict, unencodable, twin, other]] = [outcomes.slice(0, 4), outcomes.slice(4)];
  assert.deepEqual(sizes(sent), ["single", 6]);
  assert.ok(conflict instanceof ConflictError);
  assert.deepEqual([conflict.trace, unencodable.kind], [sent[1].tasks[3].trace, "invalid"]);
  assert.equal(twin, other);
  const specs = await Promise.all(ids.map(async (id) => (await client.task(id)).spec));
  specs.forEach(({ input }, n) => assert.equal(input.text, `${n}`));
  assert.equal(new Set(specs.map(({ trace }) => trace)).size, 4);
  assert.equal(new Set(specs.map(({ idempotency_key }) => idempotency_key)).size, 4);
});

scenario("a batch is bounded in tasks and bytes", async ({ proxy }) => {
  const { client, sent } = await recording(proxy);
  assert.equal(new Set(await Promise.all(submitAll(client, 1_030))).size, 1_030);
  assert.deepEqual(sizes(sent.filter(({ tasks }) => tasks)).sort(), [1_024, 5]);
  await Promise.all(range(40).map(() => client.submit("a", "x".repeat(60_000))));
  assert.ok(sent.every(({ bytes }) => bytes < 1 << 20));
});

scenario("a stuck submission holds back no other", async ({ proxy }) => {
  const { client } = await recording(proxy, (body) => textOf(body) === "stuck");
  const stop = new AbortController();
  const stuck = client.submit("a", "stuck", { signal: stop.signal });
  await Promise.all(submitAll(client, 3));
  stop.abort(new Error("enough"));
  await assert.rejects(stuck, /enough/);
});

scenario("an invalid task fails alone", async ({ proxy }) => {
  const { client } = await recording(proxy);
  const bad = { fields: { no_such_field: 1 } };
  const outcomes = await settled([...submitAll(client, 3), client.submit("a", "", bad)]);
  assert.equal(outcomes.pop().kind, "invalid");
  assert.deepEqual((await all(client.tasks())).map(({ id }) => id).sort(), outcomes.sort());
});

scenario("callers fall back to single requests", async ({ proxy }) => {
  const busy = { problem: problem("busy", 429) };
  for (const [fault, singles] of [
    [(response) => refuse(response, "forbidden", 403), 3],
    [(response) => response.writeHead(413).end("a proxy's page"), 3],
    [(response) => response.destroy(), 3],
    [(response) => response.end('{"tasks":[]}'), 3],
    [(response) => response.end(JSON.stringify({ tasks: [busy, { submitted: { id: "t1" } }] })), 2],
  ]) {
    const { client, sent } = await recording(proxy, ({ tasks }, response) => {
      return tasks && fault(response.setHeader("quorate-trace", "1"));
    });
    assert.equal(new Set(await Promise.all(submitAll(client, 3))).size, 3);
    const keys = (tasks) => new Set(tasks.flatMap(({ idempotency_key: key }) => key ?? []));
    assert.equal(sent.filter(({ tasks }) => tasks).length, 1);
    assert.equal(keys(sent).size, singles);
    assert.equal(keys(sent.flatMap((body) => body.tasks ?? body)).size, 3);
  }
});

scenario("merged submissions time out, and `busy` denies no lost batch", async ({ proxy }) => {
  const silent = await recording(proxy, () => true, { timeoutMs: 200 });
  const errors = await settled(submitAll(silent.client, 3));
  assert.ok(errors.every((error) => error instanceof TimedOutError));
  assert.equal(new Set(errors).size, 3);

  const lose = ({ tasks }, response) => (tasks ? response.destroy() : refuse(response, "busy", 429));
  const { client } = await recording(proxy, lose, { timeoutMs: 500 });
  const [, ...merged] = await settled(submitAll(client, 3));
  assert.ok(merged.every(({ kind }) => ["unavailable", "timeout"].includes(kind)));
});

scenario("an aborted submission fails no other", async ({ proxy }) => {
  const [queued, flying] = [new AbortController(), new AbortController()];
  const { client, sent } = await recording(proxy, ({ tasks }) => tasks && flying.abort("flying"));
  const outcomes = settled([
    client.submit("a", "first"),
    client.submit("a", "early", { signal: AbortSignal.abort("early") }),
    client.submit("a", "queued", { signal: queued.signal }),
    client.submit("a", "flying", { signal: flying.signal }),
    client.submit("a", "last"),
  ]);
  // Each submission is queued after one microtask.
  queueMicrotask(() => queued.abort("queued"));
  const [, early, dropped, left, last] = await outcomes;
  assert.deepEqual([early, dropped, left], ["early", "queued", "flying"]);
  assert.equal((await client.task(last)).spec.input.text, "last");
  const inputs = sent.flatMap((body) => body.tasks ?? body).map(textOf);
  assert.deepEqual(new Set(inputs), new Set(["first", "flying", "last"]));
});

scenario("only a sampled parent span keeps a submission out of a batch", async ({ proxy }) => {
  const { client, sent } = await recording(proxy);
  const traces = range(4).map((n) => `${n + 1}`.repeat(32));
  const span = "00000000000000aa";
  const parents = [`${span}-00`, `${span}-01`, `${span}-00`, `${traces[3].slice(16)}-01`];
  const headers = parents.map((parent, n) => `00-${traces[n]}-${parent}`);
  const ids = await Promise.all(headers.map((one) => withTraceparent(one, () => client.submit("a"))));
  const seen = new Set(sent.map(({ traceparent }) => traceparent));
  assert.deepEqual(seen, new Set([headers[0], headers[1], undefined]));
  for (const [n, id] of ids.entries()) assert.equal((await client.task(id)).spec.trace, traces[n]);
});

scenario("finished submissions leave no timer", async () => {
  const program = `
    import { Client } from "quorate";
    const client = new Client();
    await Promise.all([1, 2, 3].map((n) => client.submit("nobody", n)));
    console.log(process.getActiveResourcesInfo().includes("Timeout"));`;
  const { stdout } = await promisify(execFile)(
    process.execPath,
    ["--input-type=module", "--eval", program],
    {
      cwd: fileURLToPath(new URL(".", import.meta.url)),
      env: { QUORATE_URL: cluster.url, QUORATE_TOKEN: cluster.token, QUORATE_NAMESPACE: "timers" },
    },
  );
  assert.equal(stdout.trim(), "false");
});
