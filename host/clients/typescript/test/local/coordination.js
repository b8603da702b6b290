// Gossip keys, swarm leaders and locks.
import assert from "node:assert/strict";

import { NotFoundError } from "quorate";

import { buffered, next, patient, range, scenario, until } from "./support.js";

const stateOf = ({ key, values }) => [key, ...values.map(({ text }) => text).sort()];

scenario("gossip keys keep siblings until a write has seen them", async ({ client }) => {
  assert.equal(await client.gossipGet("cart/a b"), undefined);
  const old = await client.gossipPut("cart/a b", "bread");
  assert.equal(typeof old.clock, "string");
  assert.equal((await client.gossipPut("cart/a b", "milk")).siblings, 1);
  const written = await client.gossipPut("cart/a b", "eggs", { clock: old.clock });
  assert.deepEqual(written, { siblings: 2, clock: undefined });
  const read = await client.gossipGet("cart/a b");
  assert.deepEqual(stateOf(read), ["cart/a b", "eggs", "milk"]);
  const { clock } = await client.gossipPut("cart/a b", ["eggs", "milk"], { clock: read.clock });
  assert.deepEqual((await client.gossipGet("cart/a b")).values[0].json(), ["eggs", "milk"]);
  await client.gossipPut("cart/a b", "tea");
  assert.equal((await client.gossipDelete("cart/a b", { clock })).siblings, 1);
  assert.equal((await client.gossipPut("cart/a b", "last", { lww: true })).siblings, 1);
  assert.equal((await client.gossipDelete("cart/a b")).siblings, 0);

  await client.gossipPut("brief", "", { ttlMs: 1 });
  await until(async () => !(await client.gossipGet("brief")));
  await assert.rejects(client.gossipPut("brief", "", { ttl: 1 }), /no option `ttl`/);

  const keys = range(120).map((n) => `page/${1_000 + n}`);
  await Promise.all([...keys, "other"].map((key) => client.gossipPut(key, "")));
  assert.deepEqual(
    (await client.gossipKeys("page/")).map(({ key }) => key),
    keys,
  );
});

scenario("a gossip watch reports what changed during an outage", async ({ client, proxy }) => {
  let isDown = false;
  const { client: own, cut } = await proxy(
    (_, response) => isDown && response.writeHead(502).end(),
  );
  for (const key of ["s/gone", "s/same"]) await client.gossipPut(key, "1");
  const stop = new AbortController();
  const changes = await own.gossipWatch("s/", { signal: stop.signal });
  for (const value of ["1", "2"]) {
    await client.gossipPut("s/new", value, { lww: true });
    assert.deepEqual(stateOf(await next(changes)), ["s/new", value]);
  }
  isDown = true;
  cut();
  await client.gossipDelete("s/gone");
  await client.gossipPut("s/new", "3", { lww: true });
  isDown = false;
  assert.deepEqual(stateOf(await next(changes)), ["s/gone"]);
  assert.deepEqual(stateOf(await next(changes)), ["s/new", "3"]);
  await client.gossipDelete("s/new");
  assert.deepEqual(stateOf(await next(changes)), ["s/new"]);
  const last = changes.next();
  stop.abort();
  assert.ok((await last).done);

  const fresh = await client.gossipWatch("s/", { initial: true });
  assert.deepEqual(stateOf(await next(fresh)), ["s/same", "1"]);
  await fresh.return();
});

scenario("a swarm's leader is read, watched and called", async ({ client, serve, proxy }) => {
  assert.equal(await client.swarmLeader("crew"), undefined);
  await assert.rejects(client.swarm("crew"), NotFoundError);
  const { client: own, cut } = await proxy();
  const stop = new AbortController();
  const leaders = own.watchSwarmLeader("crew", { signal: stop.signal });
  assert.deepEqual(await leaders.next(), { value: undefined, done: false });

  const join = (name) =>
    serve(
      { first: () => "first", who: (job) => `${name} ${job.text}` },
      { name, swarms: ["crew"] },
    );
  const ada = join("ada");
  const leader = await next(leaders);
  assert.equal(leader.name, "ada");
  assert.deepEqual(await client.swarmLeader("crew"), leader);
  join("bob");
  await until(async () => (await client.swarm("crew")).members.length === 2);
  const call = async () =>
    (await client.callLeader("crew", "hi", { ...patient, capability: "who" })).text;
  assert.equal(await call(), "ada hi");

  // The new connection starts with the same leader, which is no news.
  cut();
  const successor = next(leaders);
  await ada.stop();
  assert.equal((await successor).name, "bob");
  assert.ok((await successor).token > leader.token);
  assert.equal(await call(), "bob hi");
  const last = leaders.next();
  stop.abort();
  assert.ok((await last).done);
});

scenario("a lock's waiter keeps its place between requests", async ({ client }) => {
  const lasting = { ttlMs: patient.timeoutMs };
  const read = () => client.request("GET", "/v1/locks/fair/a", undefined, client.http.scope());
  const queued = async () => (await read()).waiting.length;
  const held = await client.lock("fair/a", lasting);

  // The first waiter's requests are short.
  const send = client.http.json.bind(client.http);
  const rounds = [];
  client.http.json = (request, body) => {
    const isFirst = body?.wait_ms && body.lease === (rounds[0] ?? body.lease);
    if (isFirst) rounds.push(body.lease);
    return send(request, isFirst ? { ...body, wait_ms: 100 } : body);
  };

  const order = [];
  const take = (name) => client.withLock("fair/a", () => order.push(name), lasting);
  const waiters = [take("first")];
  await until(queued);
  waiters.push(take("second"));
  await until(async () => (await queued()) === 2);
  const seen = rounds.length;
  await until(() => rounds.length >= seen + 2);

  await held.release();
  await Promise.all(waiters);
  assert.deepEqual(order, ["first", "second"]);
});

/** A proxy that loses the answer to the first grant, and adds that lease to `lost`. */
async function losingFirstGrant(proxy) {
  const lost = [];
  const { client } = await proxy(async (request, response, body) => {
    if (lost.length > 0) return false;
    lost.push(JSON.parse((await buffered(request, body)).text).lease);
    return response.destroy();
  });
  return { client, lost };
}

scenario("leases and locks do not use up a namespace's idempotency keys", async ({ client }) => {
  await client.setQuota("few", { stored: { idempotency_keys: 5 } });
  for (const n of range(10)) {
    const lease = await client.lease("a", { ttlMs: 60_000 });
    await lease.release();
    assert.equal(await client.withLock("a/lock", () => n, { ttlMs: 60_000 }), n);
  }
});

scenario("the spare lease of a lost answer holds nothing", async ({ proxy }) => {
  const { client, lost } = await losingFirstGrant(proxy);
  const options = { ...patient, ttlMs: 60_000 };
  const lock = await client.lock("a/lock", options);
  await lock.release();
  assert.notDeepEqual([lock.lease.id], lost);

  const successor = await client.lock("a/lock", options);
  await successor.release();
  assert.ok(successor.token > lock.token);
});

scenario("a long lease is granted once", async ({ proxy }) => {
  const { client, lost } = await losingFirstGrant(proxy);
  const lease = await client.lease("a", { ttlMs: 61_000 });
  await lease.release();
  assert.deepEqual([lease.id], lost);
});
