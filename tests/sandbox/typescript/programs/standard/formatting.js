import util from "node:util";

function nested(random, depth = 3) {
  const leaves = [random.text(), random.integer(-9, 9999), null, undefined, true, 5n];
  if (depth === 0) return random.pick(leaves);

  const children = Array.from({ length: random.integer(0, 3) }, () => nested(random, depth - 1));
  const entries = children.map((child, index) => [`key${index}`, child]);
  return random.pick([children, Object.fromEntries(entries), new Map(entries), new Set(children)]);
}

export function inspect({ see, sample }) {
  sample(
    (random) => [nested(random)],
    (value) => [util.inspect(value), util.inspect(value, { depth: null, breakLength: Infinity })],
  );
  see(() =>
    util.inspect([new Date(0), /a/g, Symbol("s"), -0, Buffer.from("ab"), Uint8Array.of(1)]),
  );
  see(() => util.inspect({ [util.inspect.custom]: () => "custom" }));
  see(() => {
    const cycle = {};
    cycle.self = cycle;
    return util.inspect(cycle);
  });
}

export function format({ sample }) {
  sample(
    (random) => [
      random.pick(["%s", "%d", "%i", "%f", "%j", "%O", "%%", "plain"]),
      nested(random, random.integer(0, 1)),
    ],
    (pattern, value) => util.format(`<${pattern}>`, value, "extra"),
  );
}

export function functionsAndTypes({ see, fails, sample }) {
  see(() => util.promisify((value, done) => done(null, value + 1))(1));
  see(() => util.promisify(setTimeout)(1, "value"));
  fails(() => util.promisify((done) => done(new RangeError()))());
  see(
    () =>
      new Promise((resolve) => util.callbackify(async () => 3)((...results) => resolve(results))),
  );
  see(() =>
    ["isDate", "isPromise", "isRegExp", "isUint8Array"].map((it) => util.types[it](new Date())),
  );
  see(() => util.stripVTControlCharacters("\u001b[31mred\u001b[0m"));
  see(() =>
    util.parseArgs({ args: ["-v"], options: { verbose: { type: "boolean", short: "v" } } }),
  );
  sample(
    (random) => [nested(random, 1), nested(random, 1)],
    (left, right) => [
      util.isDeepStrictEqual(left, right),
      util.isDeepStrictEqual(left, structuredClone(left)),
    ],
  );
}
