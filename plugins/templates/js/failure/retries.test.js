import assert from "node:assert";
import test from "node:test";

import { delayMs, suspicion } from "./retries.js";

test("the delay doubles until attempts or time run out", () => {
  assert.deepEqual([1, 2, 3].map((attempt) => delayMs(attempt, 3, 1000)), [10, 20, null]);
  assert.equal(delayMs(1, 3, 10), null);
});

test("suspicion grows with silence", () => {
  assert.deepEqual([299, 300, 1500].map((ms) => suspicion(ms, 100)), [0, 990_000, 1_000_000]);
});
