import assert from "node:assert/strict";
import { test } from "node:test";

import { decode, encode, header, kept, recall } from "./page.js";

test("a cached page keeps its ETag", () => {
  const value = kept('"v1"', encode("<p>Grüße\nan alle</p>"));
  const page = recall({ value });
  assert.deepEqual([page.tag, decode(page.body)], ['"v1"', "<p>Grüße\nan alle</p>"]);
});

test("untagged and oversized pages are not cached", () => {
  assert.equal(kept(undefined, encode("text")), undefined);
  assert.equal(kept('"v1"', new Uint8Array(70_000)), undefined);
  assert.equal(recall(undefined), undefined);
});

test("a header is found by its name", () => {
  assert.equal(header([["etag", "a"], ["date", "b"]], "date"), "b");
  assert.equal(header([], "date"), undefined);
});
