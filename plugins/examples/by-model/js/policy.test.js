import assert from "node:assert";
import test from "node:test";

import * as policy from "./policy.js";
import { Endpoint, Work, pick } from "./routing.js";

const server = (models, fields) =>
  new Endpoint({ labels: new Map([["model", models]]), ...fields });
const busy = server("small", { inFlight: 2 });
const idle = server("org/large,small");
const full = server("rare", { isSkipped: true });

function route(model) {
  const work = new Work({ attributes: new Map([["body:/model", model]]) });
  return pick(policy, work, [busy, idle, full]);
}

test("the least loaded server that has the model is picked", () => {
  assert.equal(route("small"), idle);
  assert.equal(route("org/large"), idle);
});

test("a request waits while the model's servers are busy", () => {
  assert.equal(route("rare"), undefined);
});

test("an unknown or missing model is rejected", () => {
  for (const model of ["large", "org/large,small", ""]) assert.equal(route(model).status, 404);
  assert.equal(pick(policy, new Work(), [idle]).status, 400);
});
