// Runs the generators into which lowering.js turns async functions.

import { Promise, subscribe } from "./promise.js";

// An `await`. Whatever else a generator yields is a `yield` of the code's own.
class Wait {
  constructor(value) {
    this.value = value;
  }
}

// Resumes a generator after each of its waits, until it yields, returns or throws.
function advance(generator, method, argument, onStep, onError) {
  let step;
  try {
    step = generator[method](argument);
  } catch (error) {
    return onError(error);
  }
  if (!(step.value instanceof Wait)) return onStep(step);

  const resume = (method) => (outcome) => advance(generator, method, outcome, onStep, onError);
  subscribe(Promise.resolve(step.value.value), resume("next"), resume("throw"));
}

function asyncFunction(self, args, body) {
  return new Promise((resolve, reject) => {
    advance(body.apply(self, args), "next", undefined, (step) => resolve(step.value), reject);
  });
}

class AsyncGenerator {
  #generator;
  // The calls of `next`, `throw` and `return`, which run one at a time.
  #requests = [];

  constructor(generator) {
    this.#generator = generator;
  }

  next(value) {
    return this.#request("next", value);
  }

  throw(error) {
    return this.#request("throw", error);
  }

  return(value) {
    return this.#request("return", value);
  }

  [Symbol.asyncIterator]() {
    return this;
  }

  get [Symbol.toStringTag]() {
    return "AsyncGenerator";
  }

  #request(method, argument) {
    return new Promise((resolve, reject) => {
      this.#requests.push({ method, argument, resolve, reject });
      if (this.#requests.length === 1) this.#serve();
    });
  }

  #serve() {
    const { method, argument, resolve, reject } = this.#requests[0];
    const thenServeNext = (settle) => (outcome) => {
      settle(outcome);
      this.#requests.shift();
      if (this.#requests.length > 0) this.#serve();
    };
    const [succeed, fail] = [thenServeNext(resolve), thenServeNext(reject)];

    // A yielded or returned promise is awaited.
    const onStep = ({ value, done }) => {
      const onRejected = done ? fail : (error) => advance(this.#generator, "throw", error, onStep, fail);
      subscribe(Promise.resolve(value), (value) => succeed({ value, done }), onRejected);
    };
    advance(this.#generator, method, argument, onStep, fail);
  }
}

// The state of a `for await`. An outer loop repeats a plain `for … of` over one item at a time.
class AsyncLoop {
  iterator;
  isOver = false;
  // What the iterator has returned at its end.
  result;
  #isSynchronous = false;
  #isBroken = false;

  *take(iterable, argument) {
    if (!this.iterator) this.#open(iterable);

    let { value, done } = yield new Wait(this.iterator.next(argument));
    if (this.#isSynchronous) value = yield new Wait(value);
    if (!done) return this.#only(value);

    this.isOver = true;
    this.result = value;
    return [];
  }

  #open(iterable) {
    this.#isSynchronous = !iterable?.[Symbol.asyncIterator];

    const method = iterable?.[this.#isSynchronous ? Symbol.iterator : Symbol.asyncIterator];
    if (!method) throw new TypeError("the value is not async iterable");
    this.iterator = method.call(iterable);
  }

  // The engine calls `return` if the body breaks, returns or throws.
  #only(value) {
    const items = [value].values();
    items.return = () => {
      this.isOver = this.#isBroken = true;
      return {};
    };
    return items;
  }

  *close() {
    if (this.#isBroken) yield new Wait(this.iterator.return?.());
  }
}

// A `yield*` in an async generator.
function* delegate(iterable) {
  const loop = new AsyncLoop();
  let sent;
  try {
    while (!loop.isOver) for (const item of yield* loop.take(iterable, sent)) sent = yield item;
  } finally {
    yield* loop.close();
  }
  return loop.result;
}

export function fromAsync(items, map = (item) => item, self = undefined) {
  const isIterable = items?.[Symbol.asyncIterator] || items?.[Symbol.iterator];

  return asyncFunction(self, [], function* () {
    const source = isIterable ? items : Array.from(items);
    const loop = new AsyncLoop();
    const array = [];
    try {
      while (!loop.isOver)
        for (const item of yield* loop.take(source)) array.push(yield new Wait(map.call(self, item, array.length)));
    } finally {
      yield* loop.close();
    }
    return array;
  });
}

// What lowered code calls.
export const coroutines = {
  asyncFunction,
  asyncGenerator: (self, args, body) => new AsyncGenerator(body.apply(self, args)),
  wait: (value) => new Wait(value),
  resumed: (value) => value,
  loop: () => new AsyncLoop(),
  delegate,
};
