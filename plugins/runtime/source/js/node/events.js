import { abortError } from "../guest/abort-error.js";

const LISTENERS = Symbol("listeners");

// A function, because older packages inherit by calling it.
export function EventEmitter() {}

const listenersOf = (emitter) => (emitter[LISTENERS] ??= new Map());

function add(emitter, name, entry) {
  listenersOf(emitter).set(name, [...(listenersOf(emitter).get(name) ?? []), entry]);
  return emitter;
}

function remove(emitter, name, entry) {
  listenersOf(emitter).set(name, listenersOf(emitter).get(name)?.filter((other) => other !== entry) ?? []);
  return emitter;
}

const methods = {
  on(name, listener) {
    return add(this, name, { listener });
  },

  once(name, listener) {
    return add(this, name, { listener, isOnce: true });
  },

  off(name, listener) {
    return remove(this, name, listenersOf(this).get(name)?.findLast((entry) => entry.listener === listener));
  },

  emit(name, ...args) {
    const entries = listenersOf(this).get(name) ?? [];
    if (name === "error" && entries.length === 0) throw args[0];

    for (const entry of entries) {
      if (entry.isOnce) remove(this, name, entry);
      entry.listener.apply(this, args);
    }
    return entries.length > 0;
  },

  removeAllListeners(name) {
    if (name === undefined) listenersOf(this).clear();
    else listenersOf(this).delete(name);
    return this;
  },

  listeners(name) {
    return (listenersOf(this).get(name) ?? []).map(({ listener }) => listener);
  },

  listenerCount(name) {
    return this.listeners(name).length;
  },

  // Nothing here warns of many listeners.
  setMaxListeners() {
    return this;
  },
};
Object.assign(EventEmitter.prototype, methods, { addListener: methods.on, removeListener: methods.off });

export function setMaxListeners() {}

export function once(source, name, { signal } = {}) {
  return new Promise((resolve, reject) => {
    if (signal?.aborted) throw abortError(signal);

    const removals = [];
    const listen = (target, type, settle) => {
      const [add, remove] = target instanceof EventTarget ? ["addEventListener", "removeEventListener"] : ["on", "off"];
      const listener = (...args) => {
        for (const removal of removals) removal();
        settle(args);
      };
      target[add](type, listener);
      removals.push(() => target[remove](type, listener));
    };

    listen(source, name, resolve);
    if (name !== "error" && !(source instanceof EventTarget)) listen(source, "error", ([error]) => reject(error));
    if (signal) listen(signal, "abort", () => reject(abortError(signal)));
  });
}

export default Object.assign(EventEmitter, { EventEmitter, once, setMaxListeners });
