import assert from "node:assert";
import test from "node:test";

import * as policy from "./policy.js";
import { Endpoint, Work, pick } from "./routing.js";

test("the least busy endpoint is picked", () => {
  const busy = new Endpoint({ name: "busy", inFlight: 2 });
  const idle = new Endpoint({ name: "idle", inFlight: 0 });

  assert.equal(pick(policy, new Work(), [busy, idle]), idle);
});

test("a skipped endpoint is not picked", () => {
  const busy = new Endpoint({ name: "busy", inFlight: 2 });
  const skipped = new Endpoint({ name: "skipped", isSkipped: true });

  assert.equal(pick(policy, new Work(), [busy, skipped]), busy);
  assert.equal(pick(policy, new Work(), [skipped]), undefined);
});
