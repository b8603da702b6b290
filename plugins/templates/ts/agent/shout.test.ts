import assert from "node:assert";
import test from "node:test";

import { shout } from "./shout.js";

test("converts text to upper case", () => {
  const bytes = (text: string) => new TextEncoder().encode(text);
  assert.deepEqual(shout(bytes("hello, größe")), bytes("HELLO, GRÖSSE"));
});
