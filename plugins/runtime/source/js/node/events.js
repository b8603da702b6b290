// The package `events`, with what Node.js has added since.

import Emitter from "events/";

import { define } from "../guest/define.js";
import { abortError, refusal, withCode } from "../guest/errors.js";

export const errorMonitor = Symbol("events.errorMonitor");
export const captureRejectionSymbol = Symbol.for("nodejs.rejection");

const { prototype } = Emitter;

export function EventEmitter(options) {
  if (options?.captureRejections) throw refusal("the option captureRejections of EventEmitter");
  Emitter.call(this);
}

function unhandled(error) {
  if (error instanceof Error) return error;

  const shown = typeof error === "string" ? `'${error}'` : String(error);
  return Object.assign(withCode("ERR_UNHANDLED_ERROR", new Error(`Unhandled error. (${shown})`)), { context: error });
}

prototype.emit = function emit(type, ...args) {
  if (type === "error") emit.call(this, errorMonitor, ...args);

  // The package keeps a single listener without an array.
  const listeners = this._events?.[type];
  if (listeners === undefined) {
    if (type === "error") throw unhandled(args[0]);
    return false;
  }

  if (typeof listeners === "function") Reflect.apply(listeners, this, args);
  else listeners.slice().forEach((listener) => Reflect.apply(listener, this, args));
  return true;
};

// Listens to an emitter or an `EventTarget`, until the returned function is called.
function listen(source, type, listener) {
  if (typeof source.on === "function") {
    source.on(type, listener);
    return () => source.removeListener(type, listener);
  }

  source.addEventListener(type, listener);
  return () => source.removeEventListener(type, listener);
}

// Listens for an event, and for what ends the wait for it: an error, or the signal.
function watch(source, type, signal, onEvent, onError) {
  if (signal?.aborted) throw abortError(signal);

  const stops = [listen(source, type, (...args) => onEvent(args))];
  if (type !== "error" && typeof source.on === "function") stops.push(listen(source, "error", onError));
  if (signal) stops.push(listen(signal, "abort", () => onError(abortError(signal))));
  return stops;
}

export function once(source, type, { signal } = {}) {
  return new Promise((resolve, reject) => {
    const ending = (settle) => (value) => {
      for (const stop of stops) stop();
      settle(value);
    };
    const stops = watch(source, type, signal, ending(resolve), ending(reject));
  });
}

export function on(source, type, { signal, close = [] } = {}) {
  const events = [];
  const readers = [];
  let failure;
  let isOver = false;

  function serve() {
    while (readers.length > 0 && (events.length > 0 || isOver)) {
      const { resolve, reject } = readers.shift();
      if (events.length > 0) resolve({ value: events.shift(), done: false });
      else if (failure) reject(failure.error);
      else resolve({ value: undefined, done: true });
    }
  }

  function end(reason) {
    for (const stop of stops) stop();
    failure = reason;
    isOver = true;
    serve();
  }

  const onEvent = (args) => events.push(args) && serve();
  const stops = watch(source, type, signal, onEvent, (error) => end({ error }));
  stops.push(...close.map((name) => listen(source, name, () => end())));

  return {
    next: () => new Promise((resolve, reject) => readers.push({ resolve, reject }) && serve()),
    async return() {
      end();
      return { value: undefined, done: true };
    },
    [Symbol.asyncIterator]() {
      return this;
    },
  };
}

export function addAbortListener(signal, listener) {
  if (signal.aborted) queueMicrotask(() => listener());
  else signal.addEventListener("abort", listener, { once: true });
  return { [Symbol.dispose]: () => signal.removeEventListener("abort", listener) };
}

export function getEventListeners(source, type) {
  if (typeof source.listeners !== "function") throw refusal("getEventListeners for an EventTarget");
  return source.listeners(type);
}

// The limit only decides about a warning, which an `EventTarget` here never prints.
export const getMaxListeners = (source) => source.getMaxListeners?.() ?? Emitter.defaultMaxListeners;

export function setMaxListeners(limit = Emitter.defaultMaxListeners, ...sources) {
  if (sources.length === 0) Emitter.defaultMaxListeners = limit;
  for (const source of sources) source.setMaxListeners?.(limit);
}

export const { listenerCount } = Emitter;

EventEmitter.prototype = define(prototype, { constructor: EventEmitter });
define(EventEmitter, { name: "EventEmitter" });
Object.defineProperty(EventEmitter, "defaultMaxListeners", Object.getOwnPropertyDescriptor(Emitter, "defaultMaxListeners"));

export default EventEmitter;
