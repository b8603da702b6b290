// Makes promises carry the asynchronous context, and reports unhandled rejections. The engine has
// no hooks for either, so this wraps `Promise` and `then`, and the bundler compiles `await` away.

import { first } from "../target/runtime/starlingmonkey/event-loop.js";
import { bind, context, runIn } from "./context.js";
import { hasTicks } from "./ticks.js";
import { guard, reportUncaught } from "./uncaught.js";

const HANDLED = Symbol("handled");

const EnginePromise = globalThis.Promise;
const engineThen = EnginePromise.prototype.then;
const engineMicrotask = globalThis.queueMicrotask;

function reportIfUnhandled(promise, error) {
  if (promise[HANDLED]) return;
  if (hasTicks()) return first(bind(() => reportIfUnhandled(promise, error)));

  try {
    if (!process.emit("unhandledRejection", error, promise)) reportUncaught(error, "unhandledRejection");
  } catch (inListener) {
    reportUncaught(inListener);
  }
}

// A rejection may still get a handler until the microtasks have run out.
function watch(promise) {
  const values = context.current;
  engineThen.call(promise, undefined, (error) => {
    if (!promise[HANDLED]) first(() => runIn(values, reportIfUnhandled, promise, error));
  });
  return promise;
}

function Promise(executor) {
  if (!new.target) throw new TypeError("the constructor Promise requires `new`");

  // The `then` of a subclass may do anything, so the promise is watched before it becomes one.
  const promise = watch(new EnginePromise(executor));
  return new.target === Promise ? promise : Object.setPrototypeOf(promise, new.target.prototype);
}

Object.setPrototypeOf(Promise, EnginePromise);
Promise.prototype = EnginePromise.prototype;
// The engine bypasses `then` for a promise of its own constructor, for example in a stream's `pull`.
Promise.prototype.constructor = Promise;
Object.defineProperty(Promise, Symbol.species, {
  get() {
    return this === Promise ? EnginePromise : this;
  },
});

Promise.prototype.then = function then(onValue, onError) {
  const derived = engineThen.call(this, bind(onValue), bind(onError));
  Reflect.set(this, HANDLED, true);
  return derived.constructor === Promise ? watch(derived) : derived;
};

const isPlain = (value) => value instanceof EnginePromise && value.constructor === Promise;

/** The engine calls a foreign `then` in a microtask, which would lose the context. */
export function keepingContext(value) {
  if (typeof value?.then !== "function" || isPlain(value)) return value;
  return { then: bind((resolve, reject) => value.then(resolve, reject)) };
}

/** Does what `await` does. The callbacks must not throw, and get no context. */
export function awaiting(value, onValue, onError) {
  const promise = isPlain(value) ? value : new EnginePromise((resolve) => resolve(keepingContext(value)));
  Reflect.set(promise, HANDLED, true);
  engineThen.call(promise, onValue, onError);
}

globalThis.Promise = Promise;
globalThis.queueMicrotask = (callback) => engineMicrotask(guard(callback));
