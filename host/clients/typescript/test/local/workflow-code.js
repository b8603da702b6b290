// What only TypeScript's `runCode` has to get right. The conformance suite has the rest.
import assert from "node:assert/strict";

import { patient, scenario } from "./support.js";

/** A runner whose code calls the tool `f` with each of these lists, and returns the outcomes. */
const runnerOf = (lists) => (job) => {
  const { rounds, source } = job.json();
  const calls = lists.map((list, call) => ({ call, tool: "f", arguments: list }));
  if (rounds.length === 0) return { runner: "mock", calls };

  const value = rounds[0].results.map((result) => result.error ?? result.value);
  return { runner: "mock", value, printed: source };
};

scenario("code hears of the values that JSON cannot hold", async ({ client, serve }) => {
  const results = [undefined, new Date(0), NaN, 1n, "\ud800"];
  serve({
    "run-code-javascript": runnerOf([...results.keys()].map((index) => [index])),
    plan: (job) => job.runCode("plan", "// \ud83d", { language: "javascript", tools: { f: (at) => results[at] } }),
  });

  const { value, printed } = (await client.result(await client.submit("plan"), patient)).json();

  assert.equal(printed, "// \ufffd");
  assert.deepEqual(value.slice(0, 2), [null, "1970-01-01T00:00:00.000Z"]);
  for (const error of value.slice(2)) assert.match(error, /^the tool has run, but its result is not/);
});

scenario("no integer of Python code is rounded", async ({ client, serve }) => {
  const runner = runnerOf([[{ id: 2 ** 53 }]]);
  const run = (job, name, language) => job.runCode(name, name, { language, tools: { f: ({ id }) => id } });
  serve({
    "run-code-javascript": runner,
    "run-code-python": (job) =>
      job.json().source === "value" ? '{"runner": "mock", "value": [9223372036854775809]}' : runner(job),
    plan: (job) => Promise.all([run(job, "value", "python"), run(job, "call", "python"), run(job, "double", "javascript")]),
  });

  const [returned, passed, double] = (await client.result(await client.submit("plan"), patient)).json();

  assert.deepEqual([returned.value, returned.error.type], [null, "LimitError"]);
  assert.match(passed.value[0], /beyond 2\^53/);
  assert.deepEqual(double.value, [2 ** 53]);
});

scenario("a tool is retried by default, with its original arguments", async ({ client, serve }) => {
  const popped = [];
  function f(items) {
    if (popped.push(items.pop()) === 1) throw new Error("not yet");
    return popped;
  }
  serve({
    "run-code-javascript": runnerOf([[[1, 2]]]),
    plan: (job) => job.runCode("plan", "", { language: "javascript", tools: { f }, backoffMs: 1 }),
  });

  assert.deepEqual((await client.result(await client.submit("plan"), patient)).json().value, [[2, 2]]);
});

scenario("a misspelt option of `runCode` runs nothing", async ({ client, serve }) => {
  serve({ plan: (job) => job.runCode("plan", "", { language: "javascript", approval: ["f"] }) });

  assert.match((await client.wait(await client.submit("plan"), patient)).error, /approval/);
});
