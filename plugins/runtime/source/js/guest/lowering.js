// Runs the `async` functions that esbuild has compiled to generators. These replace esbuild's own
// helpers, which are slower, and which abandon a `finally` block at its first `await` when an
// asynchronous generator is closed.

import { context } from "./context.js";
import { awaiting, keepingContext } from "./promises.js";

function __async(self, args, body) {
  return new Promise((resolve, reject) => {
    const generator = body.apply(self, args);
    let values = context.current;

    function step(method, input) {
      const outer = context.current;
      context.current = values;
      try {
        const { value, done } = generator[method](input);
        values = context.current;
        if (done) resolve(keepingContext(value));
        else awaiting(value, onValue, onError);
      } catch (error) {
        reject(error);
      }
      context.current = outer;
    }
    const onValue = (value) => step("next", value);
    const onError = (error) => step("throw", error);

    onValue();
  });
}

// Within an asynchronous generator, `await value` becomes `yield new __await(value)`.
function __await(value) {
  this.value = value;
}

function Delegation(iterator) {
  this.iterator = iterator;
}

function* delegate(iterator) {
  return yield new Delegation(iterator);
}

// Every `yield* iterable` becomes `yield* __yieldStar(iterable)`, also in an ordinary generator.
function __yieldStar(iterable) {
  return iterable[Symbol.asyncIterator] ? delegate(iterable[Symbol.asyncIterator]()) : iterable;
}

class AsyncGenerator {
  #generator;
  #delegate;
  #isBusy = false;
  // Requests run one after another. These callbacks start the waiting ones.
  #waiting = [];

  constructor(generator) {
    this.#generator = generator;
  }

  next(value) { return this.#request("next", value); }
  return(value) { return this.#request("return", value); }
  throw(error) { return this.#request("throw", error); }
  [Symbol.asyncIterator]() { return this; }
  get [Symbol.toStringTag]() { return "AsyncGenerator"; }

  #request(method, input) {
    return __async(this, [], function* () {
      if (this.#isBusy) yield new Promise((resolve) => this.#waiting.push(resolve));
      this.#isBusy = true;
      try {
        return yield* this.#advance(method, input);
      } finally {
        if (this.#waiting.length > 0) this.#waiting.shift()();
        else this.#isBusy = false;
      }
    });
  }

  // Each `yield` here is an `await`.
  *#advance(method, input) {
    for (;;) {
      if (this.#delegate) {
        try {
          const { value, done } = yield this.#askDelegate(method, input);
          if (!done) return { value: yield value, done: false };
          input = value;
          if (method === "throw") method = "next";
        } catch (error) {
          method = "throw";
          input = error;
        }
        this.#delegate = undefined;
      }

      const { value, done } = this.#generator[method](input);
      if (done) return { value: yield value, done };

      method = "next";
      input = undefined;
      try {
        if (value instanceof Delegation) this.#delegate = value.iterator;
        else if (value instanceof __await) input = yield value.value;
        else return { value: yield value, done: false };
      } catch (error) {
        method = "throw";
        input = error;
      }
    }
  }

  #askDelegate(method, input) {
    if (this.#delegate[method]) return this.#delegate[method](input);
    if (method === "throw") throw input;
    return { value: input, done: true };
  }
}

const __asyncGenerator = (self, args, body) => new AsyncGenerator(body.apply(self, args));

globalThis[Symbol.for("quorate.lowering")] = { __async, __asyncGenerator, __await, __yieldStar };
