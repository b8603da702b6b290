// The scheme that an address gets if it has none.
import assert from "node:assert/strict";
import { test } from "node:test";

import { internal } from "./internals.js";

const { normalize } = await internal("config.js");

test("an address without a scheme is plain only on loopback", () => {
  for (const host of ["localhost:1", "127.0.0.1:1", "127.8.9.1", "[::1]:1"]) {
    assert.equal(normalize(host, undefined), `http://${host}`);
    assert.equal(normalize(host, "a CA"), `https://${host}`);
  }
  for (const host of ["node-1:7400", "192.0.2.1:1", "[2001:db8::1]:1", "127.0.0.1.example:1"]) {
    assert.equal(normalize(host, undefined), `https://${host}`);
    assert.equal(normalize(`http://${host}`, "a CA"), `http://${host}`);
  }
});
