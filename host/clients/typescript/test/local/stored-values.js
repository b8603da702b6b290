// Steps and a session's state give back an equal value.
import assert from "node:assert/strict";

import { z } from "zod";

import { patient, paused, range, scenario, turns, wake } from "./support.js";

const at = new Date("2030-01-02T12:00:00.005Z");

const VALUES = {
  date: at,
  map: new Map([
    [17, 3],
    ["17", new Set([at, 1n])],
    [{ id: 1 }, undefined],
  ]),
  numbers: [NaN, Infinity, -Infinity, -0, 0, 2n ** 70n, "NaN"],
  absent: { note: undefined, list: [undefined, null], none: null },
  bytes: [Uint8Array.of(0, 255), Buffer.from("é"), Uint8Array.of(1, 2, 3).subarray(1).buffer],
  vectors: [Float32Array.of(0.5, NaN), BigInt64Array.of(-1n), new DataView(new ArrayBuffer(2))],
  web: [new URL("https://a.invalid/?q=1"), /a\/b/giu, "order 17".match(/(?<id>\d+)/)],
  bare: Object.assign(Object.create(null), { at }),
  proto: Object.fromEntries([["__proto__", { at }]]),
  errors: [Object.assign(new TypeError("no", { cause: at }), { code: 17 })],
  rows: range(40).map((n) => [{ at }, { at: null }, { at: "text" }, { at: undefined }, {}][n % 5]),
  optional: [{ at, note: undefined }, { at: null, note: "a" }, { at, note: undefined }],
};

class Money {
  constructor(cents) {
    this.cents = cents;
  }

  times(factor) {
    return new Money(this.cents * factor);
  }
}

/** Returns what the first attempt and a replay get from `body`, and the task's journal. */
async function inBothAttempts({ client, serve }, body) {
  const seen = [];
  async function flow(job) {
    seen.push(await body(job));
    await job.waitForSignal("go");
  }
  serve({ flow });

  const id = await client.submit("flow");
  await wake(client, id, "go");
  await client.result(id, patient);
  const journal = await client.journal(id);
  return { seen, entries: Object.fromEntries(journal.map((entry) => [entry.name, entry])) };
}

async function stepForEach(job, values, options) {
  const results = {};
  for (const [name, value] of Object.entries(values)) {
    results[name] = await job.step(name, () => value, options);
  }
  return results;
}

scenario("a step gives back an equal value in every attempt", async (context) => {
  const { seen } = await inBothAttempts(context, (job) => stepForEach(job, VALUES));
  assert.deepEqual(seen, [VALUES, VALUES]);
});

scenario("types are beside the JSON, and small for uniform data", async (context) => {
  const rows = range(20_000).map((id) => ({ id, paid: id % 3 ? at : null }));
  const values = {
    plain: { list: [1, "a", null] },
    date: { at },
    rows,
    index: new Map(rows.map((row) => [row.id, row])),
    mixed: range(40_000).map((n) => (n % 2 ? 1n : "1")),
  };
  const { seen, entries } = await inBothAttempts(context, (job) => stepForEach(job, values));

  assert.deepEqual(seen, [values, values]);
  assert.equal(entries.plain.types, undefined);
  assert.equal(entries.date.value.text, JSON.stringify({ at }));
  assert.equal(entries.rows.types, '["each",{"paid":"instant"}]');
  assert.ok(entries.index.types.length < 100, entries.index.types);
});

scenario("a schema gets the value or its JSON, and drops no field", async (context) => {
  const money = z.object({ cents: z.number() }).transform(({ cents }) => new Money(cents));
  const names = z.object({ first: z.string() }).transform(({ first }) => ({ name: first }));
  const cases = {
    coerced: [at, z.coerce.date(), at],
    date: [at, z.date(), at],
    parsed: [at, z.string().transform((text) => new Date(text)), at],
    map: [new Map([[17, 3]]), z.map(z.number(), z.number()), new Map([[17, 3]])],
    unknown: [[{ id: 1, more: 2 }], z.array(z.object({ id: z.number() })), [{ id: 1, more: 2 }]],
    renamed: [{ first: "a" }, names, { name: "a" }],
    instance: [new Money(5), money, new Money(5)],
  };

  const { seen } = await inBothAttempts(context, async (job) => {
    const results = [];
    for (const [name, [value, schema]] of Object.entries(cases)) {
      results.push(await job.step(name, () => value, { schema }));
    }
    return results;
  });
  const expected = Object.values(cases).map((one) => one[2]);
  assert.deepEqual(seen, [expected, expected]);
});

scenario("a result that could not be restored is refused with its place", async (context) => {
  const { client, serve } = context;
  const cases = [
    [{ prices: [new Money(1)] }, "the instance of Money at $.prices[0] would lose its methods"],
    [{ close() {} }, "the function at $.close would be lost"],
    [new Map([[1, Promise.resolve()]]), "a Promise at $[0][1] "],
    [{ cache: new WeakMap() }, "an instance of WeakMap at $.cache "],
  ];
  const flow = (job) => job.step("charge", () => cases[job.json()][0]);
  serve({ flow: [flow, { onFailure: "pause" }] });

  for (const [index, [, text]] of cases.entries()) {
    const { error } = await paused(client, await client.submit("flow", index));
    assert.ok(error.includes(`\`charge\` failed: its result cannot be stored: ${text}`), error);
  }
});

/** Serves turns that run a function, and returns the way to run one. */
function scripted({ client, serve }) {
  let body;
  let outcome;
  const handler = async (job) => {
    outcome = await Promise.allSettled([(async () => body(job.state))()]);
  };
  serve({ chat: turns(handler) });

  const session = client.session("chat", "a");
  async function turn(next) {
    body = next;
    await client.result(await session.send(), patient);
    if (outcome[0].status === "rejected") throw outcome[0].reason;
    return outcome[0].value;
  }
  return { session, turn };
}

for (const [size, padding] of Object.entries({ small: "", large: "x".repeat(100_000) })) {
  scenario(`a ${size} state gives back equal values`, async (context) => {
    const { session, turn } = scripted(context);
    const values = { ...VALUES, padding, ["k".repeat(256)]: at };
    async function read(state) {
      const keys = await state.keys();
      return Object.fromEntries(await Promise.all(keys.map(async (key) => [key, await state.get(key)])));
    }

    const own = await turn(async (state) => {
      for (const [key, value] of Object.entries(values)) state.set(key, value);
      await state.save();
      return read(state);
    });
    assert.deepEqual(own, values);
    assert.deepEqual(await turn((state) => state.get("map")), values.map);
    assert.deepEqual(await turn(read), values);
    assert.deepEqual(await session.state(), values);
    assert.deepEqual(await session.state("map"), values.map);

    await turn((state) => state.set("date", at.toISOString()));
    assert.equal(await turn((state) => state.get("date")), at.toISOString());
  });

  scenario(`a list in a ${size} state keeps the type of each item`, async (context) => {
    const { session, turn } = scripted(context);
    const text = at.toISOString();
    const items = [text, at, at, text, padding, ...range(10), at, text, { at }, 1n];

    await turn((state) => state.set("log", items.slice(0, 2)));
    for (const item of items.slice(2, -2)) await turn((state) => state.append("log", item));
    const own = await turn(async (state) => {
      state.append("log", items.at(-2));
      await state.save();
      state.append("log", items.at(-1));
      return state.get("log", [], { last: 4 });
    });

    assert.deepEqual(own, items.slice(-4));
    assert.deepEqual(await turn((state) => state.get("log")), items);
    for (const last of [1, 3, 4, 100]) {
      assert.deepEqual(await turn((state) => state.get("log", [], { last })), items.slice(-last));
      assert.deepEqual(await session.state("log", [], { last }), items.slice(-last));
    }
  });
}

scenario("an instance in the state needs a schema", async (context) => {
  const { session, turn } = scripted(context);
  const schema = z.object({ cents: z.number() }).transform(({ cents }) => new Money(cents));
  await turn((state) => state.set("price", new Money(5)));

  assert.deepEqual(await turn((state) => state.get("price", null, { schema })), new Money(5));
  await assert.rejects(turn((state) => state.get("price")), /"price" had an instance of Money/);
  await assert.rejects(turn((state) => state.set("$types/price", 1)), /reserved/);
  assert.deepEqual(await session.state("price"), { cents: 5 });
});
