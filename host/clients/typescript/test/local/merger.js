// What a caller does after its batch has failed. These tests need no cluster.
import assert from "node:assert/strict";
import { test } from "node:test";

import { TimedOutError } from "quorate";

import { internal } from "./internals.js";

const { Merger } = await internal("merger.js");

const LIMIT_MS = 1_000;

/** Sends two renewals, whose batch gets no answer for `silentMs` of a mocked clock. */
async function renewAtSilentNode(t, silentMs) {
  let now = 0;
  t.mock.method(performance, "now", () => now);

  const sendBatch = async () => {
    now += silentMs;
    throw new TimedOutError("the node did not answer in time", "timeout");
  };
  const merger = new Merger(60_000, sendBatch, { gathers: true });

  const singleLimits = [];
  const sendSingle = async ({ timeoutMs }) => void singleLimits.push(timeoutMs);
  const renew = () => merger.send(() => ({ json: "{}" }), sendSingle, undefined, LIMIT_MS);
  const outcomes = await Promise.allSettled([renew(), renew()]);
  return { singleLimits, errors: outcomes.map(({ reason }) => reason?.message) };
}

// Such a request would time out at the next node, and so send the worker back to the frozen one.
test("a batch that a frozen node has held leaves no request with a moment to go", async (t) => {
  const { singleLimits, errors } = await renewAtSilentNode(t, LIMIT_MS - 1);

  assert.deepEqual(singleLimits, []);
  assert.deepEqual(errors, Array(2).fill("the node did not answer in time"));
});

test("a batch that fails early leaves the rest of the limit to single requests", async (t) => {
  const { singleLimits, errors } = await renewAtSilentNode(t, LIMIT_MS / 2);

  assert.deepEqual(singleLimits, [LIMIT_MS / 2, LIMIT_MS / 2]);
  assert.deepEqual(errors, [undefined, undefined]);
});
