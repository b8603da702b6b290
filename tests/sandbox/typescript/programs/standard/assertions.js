import assert from "node:assert";
import strict from "node:assert/strict";

export function comparisons({ see, fails }) {
  see(() => assert.deepEqual({ a: [1] }, { a: ["1"] }));
  see(() => strict.deepEqual(new Map([[1, { a: NaN }]]), new Map([[1, { a: NaN }]])));
  see(() => assert.throws(() => JSON.parse("{"), SyntaxError));
  see(() => assert.rejects(Promise.reject(new Error("lost")), /lost/));
  fails(() => assert(0));
  fails(() => strict.deepEqual({ a: [1] }, { a: ["1"] }));
  fails(() => strict.deepEqual(new Set([1]), new Set([2])));
  fails(() => strict.equal(0, -0));
  fails(() => assert.match("a", /b/));
  fails(() => assert.throws(() => {}));
}
