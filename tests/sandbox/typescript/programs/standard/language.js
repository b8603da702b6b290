export function builtIns({ see, fails, sample }) {
  see(() => [
    Object.groupBy([1, 2, 3], (it) => it % 2),
    [3, 1].toSorted(),
    [1, 2].findLast(Boolean),
  ]);
  see(() => [new Set([1, 2]).union(new Set([3])), [1, 2, 3].values().drop(1).toArray()]);
  see(() => Array.fromAsync([Promise.resolve(1), 2]));
  see(() => [
    Object.keys(Promise.withResolvers()).sort(),
    "a\ud800".toWellFormed(),
    new WeakRef({}).deref(),
  ]);
  fails(() => Promise.any([Promise.reject(new Error())]));
  sample(
    (random) => [random.integer(1, 1e9) / 997],
    (number) => [
      number,
      number.toFixed(2),
      number.toExponential(3),
      Math.log(number).toPrecision(12),
      BigInt(Math.round(number)) ** 5n,
    ],
  );
}

export function recursion({ see }) {
  const depth = (remaining) => (remaining ? 1 + depth(remaining - 1) : 0);
  see(() => depth(1000));
  see(() => {
    try {
      return depth(-1);
    } catch (error) {
      // Engines give this error different names.
      return error instanceof Error;
    }
  });
}

export function errors({ see }) {
  see(() => new Error("outer", { cause: 3 }).cause);
  see(() => new TypeError("lost").stack.split("\n")[0]);
  see(() => {
    const holder = {};
    Error.captureStackTrace(holder);
    return typeof holder.stack;
  });
  see(() => new DOMException("stopped", "AbortError"));
}

export function cloning({ see, fails }) {
  see(() =>
    structuredClone([
      new Map([[1, new Set([2n])]]),
      new Date(5),
      /a/gi,
      Uint16Array.of(1),
      undefined,
    ]),
  );
  see(() => structuredClone(new RangeError("lost")));
  see(() => {
    const cycle = {};
    cycle.self = cycle;
    const copy = structuredClone(cycle);
    return [copy.self === copy, copy === cycle];
  });
  see(() => {
    const buffer = new ArrayBuffer(2);
    return [structuredClone(buffer, { transfer: [buffer] }), buffer.byteLength];
  });
  fails(() => structuredClone(() => {}));
}
