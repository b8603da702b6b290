// A Promise whose job queue the runner can drain. componentize-qjs offers no way to run the engine's
// own queue during a synchronous export.

const Native = globalThis.Promise;

const jobs = [];

// The promises that nothing handles, unless they are fulfilled.
const unhandled = new Set();

// A combinator such as `all` drops the promises that its calls of `then` return.
let isCombining = false;

export function queueMicrotask(job) {
  jobs.push(job);
}

export function runJobs(isOver) {
  while (jobs.length > 0) {
    for (const job of jobs.splice(0)) {
      if (isOver()) return;
      job();
    }
  }
}

// Like `promise.then`, without a new promise.
export let subscribe;

// Returns the state of each unhandled promise.
export let unhandledStates;

export class Promise {
  #state = "pending";
  #value;
  #reactions = [];

  constructor(executor) {
    if (typeof executor !== "function") throw new TypeError("Promise resolver is not a function");
    unhandled.add(this);
    this.#resolveWith(executor);
  }

  #resolveWith(executor) {
    let isResolved = false;
    const once = (action) => (value) => {
      if (isResolved) return;
      isResolved = true;
      action(value);
    };
    const reject = once((reason) => this.#settle("rejected", reason));

    try {
      executor(once((value) => this.#adopt(value)), reject);
    } catch (error) {
      reject(error);
    }
  }

  #adopt(value) {
    let then;
    try {
      if (value === this) throw new TypeError("a promise cannot resolve to itself");
      if (value instanceof Native) throw new EvalError("async code cannot run in `eval` or `Function`");
      then = Object(value) === value ? value.then : undefined;
    } catch (error) {
      return this.#settle("rejected", error);
    }

    if (typeof then !== "function") return this.#settle("fulfilled", value);

    // This promise stands for the other from now on.
    unhandled.delete(value);
    const follow = (resolve, reject) => unhandled.delete(then.call(value, resolve, reject));
    jobs.push(() => this.#resolveWith(follow));
  }

  #settle(state, value) {
    this.#state = state;
    this.#value = value;
    if (state === "fulfilled") unhandled.delete(this);

    for (const reaction of this.#reactions.splice(0)) jobs.push(reaction);
  }

  #subscribe(onFulfilled, onRejected) {
    unhandled.delete(this);

    const reaction = () => (this.#state === "fulfilled" ? onFulfilled : onRejected)(this.#value);
    (this.#state === "pending" ? this.#reactions : jobs).push(reaction);
  }

  then(onFulfilled, onRejected) {
    const next = new Promise((resolve, reject) => {
      const through = (handler, otherwise) => (value) => {
        if (typeof handler !== "function") return otherwise(value);
        try {
          resolve(handler(value));
        } catch (error) {
          reject(error);
        }
      };
      this.#subscribe(through(onFulfilled, resolve), through(onRejected, reject));
    });

    if (isCombining) unhandled.delete(next);
    return next;
  }

  static resolve(value) {
    return value instanceof Promise ? value : new Promise((resolve) => resolve(value));
  }

  static get [Symbol.species]() {
    return this;
  }

  get [Symbol.toStringTag]() {
    return "Promise";
  }

  static {
    subscribe = (promise, onFulfilled, onRejected) => promise.#subscribe(onFulfilled, onRejected);
    unhandledStates = () => [...unhandled].map((promise) => ({ state: promise.#state, value: promise.#value }));
  }
}

// The engine's other methods work with any class that has `then` and `resolve`.
function borrow(target, name, value) {
  Object.defineProperty(target, name, { value, writable: true, configurable: true });
}

// The bundler renames the class.
borrow(Promise, "name", "Promise");

for (const name of ["catch", "finally"]) borrow(Promise.prototype, name, Native.prototype[name]);
for (const name of ["reject", "try", "withResolvers"]) borrow(Promise, name, Native[name]);
for (const name of ["all", "allSettled", "any", "race"]) {
  borrow(Promise, name, function (promises) {
    const wasCombining = isCombining;
    isCombining = true;
    try {
      return Native[name].call(this, promises);
    } finally {
      isCombining = wasCombining;
    }
  });
}
