// The README's tour with openapi-fetch. `check` generates the types with openapi-typescript.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import createClient from "openapi-fetch";
import type { paths } from "./quorate.js";

const client = createClient<paths>({
  baseUrl: process.env.QUORATE_URL,
  headers: { Authorization: `Bearer ${process.env.QUORATE_TOKEN}` },
});
// Without this, openapi-fetch encodes every body as JSON.
const raw = {
  bodySerializer: (body?: string) => body,
  headers: { "Content-Type": "application/octet-stream" },
};

async function ok<T>(request: Promise<{ data?: T; error?: unknown }>): Promise<T> {
  const { data, error } = await request;
  assert.equal(error, undefined);
  return data as T;
}

function call(body: string): Promise<string> {
  const params = { path: { capability: "echo" } };
  return ok(client.POST("/v1/call/{capability}", { params, body, parseAs: "text", ...raw }));
}

async function submit(capability: string): Promise<string> {
  const body = { capabilities: [capability], input: "hello" };
  const submitted = await ok(client.POST("/v1/tasks", { body }));
  assert.ok("id" in submitted);
  return submitted.id;
}

async function result(id: string): Promise<string> {
  for (const deadline = Date.now() + 60_000; Date.now() < deadline; await sleep(50)) {
    const task = await ok(client.GET("/v1/tasks/{id}", { params: { path: { id } } }));
    if (task.state === "completed" && task.result && "text" in task.result) return task.result.text;
  }
  assert.fail(`task ${id} did not complete`);
}

async function balancer(): Promise<string | undefined> {
  const { policies } = await ok(client.GET("/v1/policies"));
  return policies.find((policy) => policy.slot === "balancer")?.name;
}

assert.equal((await ok(client.GET("/v1/members"))).members.length, 1);
const echoes = await ok(client.GET("/v1/agents", { params: { query: { capability: ["echo"] } } }));
assert.equal(echoes.agents[0].status, "up");
assert.equal(await call("hello"), "hello");
assert.equal(await result(await submit("echo")), "hello");

const slot = { path: { slot: "balancer" } } as const;
const swap = { builtin: "round-robin" };
const { epoch } = await ok(client.POST("/v1/policies/{slot}", { params: slot, body: swap }));
assert.equal(await balancer(), "round-robin");
for (const text of "123") assert.equal(await call(text), text);
const { decisions } = await ok(client.GET("/v1/policies/{slot}/decisions", { params: slot }));
assert.ok(decisions.some((decision) => decision.epoch === epoch));
await ok(client.POST("/v1/policies/{slot}/rollback", { params: { ...slot, query: { epoch } } }));
assert.notEqual(await balancer(), "round-robin");

const key = { path: { key: "ts/config" } };
const written = await ok(client.PUT("/v1/kv/{key}", { params: key, body: "hello", ...raw }));
assert.equal("put" in written && written.put.version, 1);
assert.deepEqual((await ok(client.GET("/v1/kv/{key}", { params: key }))).value, { text: "hello" });

const lock = { path: { name: "ts/deploy" } };
const { lease } = await ok(client.POST("/v1/leases", { body: { segment: "ts", ttl_ms: 600_000 } }));
const status = await ok(client.POST("/v1/locks/{name}", { params: lock, body: { lease } }));
assert.ok(status !== "gone" && "holds" in status);
const held = await ok(client.GET("/v1/locks/{name}", { params: lock }));
assert.ok("holder" in held);
assert.equal(held.holder?.token, status.holds.token);
await ok(client.DELETE("/v1/locks/{name}", { params: { ...lock, query: { lease } } }));

const worker = { name: "ts", capabilities: ["shout-ts"], slots: 1 };
const { id: agent, incarnation } = await ok(client.POST("/v1/agents", { body: worker }));
const id = await submit("shout-ts");
const poll = { params: { path: { id: agent } }, body: { incarnation, wait_ms: 30_000 } };
const [leased] = (await ok(client.POST("/v1/agents/{id}/leases", poll))).leases;
const [token, input] = [leased.lease.token, leased.spec.input];
assert.ok("text" in input);
const done = { token, result: input.text.toUpperCase() };
await ok(client.POST("/v1/tasks/{id}/complete", { params: { path: { id } }, body: done }));
assert.equal(await result(id), "HELLO");
console.log("the TypeScript tour passed");
