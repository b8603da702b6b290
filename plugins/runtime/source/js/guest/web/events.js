// `EventTarget` and `Event`. With the engine's, a listener's exception would have no owner, and
// abort.js could not build on them.

import { define } from "../define.js";
import { invalidType } from "../errors.js";
import { nextTick } from "../ticks.js";

const AT_TARGET = 2;

let begin;
let isStopped;

export class Event {
  #type;
  #init;
  #target = null;
  #isDispatching = false;
  #isPrevented = false;
  #isStopped = false;
  #timeStamp = performance.now();

  static {
    Object.assign(this, { NONE: 0, CAPTURING_PHASE: 1, AT_TARGET, BUBBLING_PHASE: 3 });

    begin = (event, target) => {
      event.#target = target;
      event.#isDispatching = true;
      return () => (event.#isDispatching = false);
    };
    isStopped = (event) => event.#isStopped;
  }

  constructor(type, { bubbles, cancelable, composed } = {}) {
    if (arguments.length === 0) throw new TypeError('The "type" argument must be specified');
    this.#type = String(type);
    this.#init = { bubbles, cancelable, composed };
  }

  get type() { return this.#type; }
  get target() { return this.#target; }
  get srcElement() { return this.#target; }
  get currentTarget() { return this.#isDispatching ? this.#target : null; }
  get eventPhase() { return this.#isDispatching ? AT_TARGET : 0; }
  get bubbles() { return Boolean(this.#init.bubbles); }
  get cancelable() { return Boolean(this.#init.cancelable); }
  get composed() { return Boolean(this.#init.composed); }
  get defaultPrevented() { return this.#isPrevented; }
  get returnValue() { return !this.#isPrevented; }
  get timeStamp() { return this.#timeStamp; }
  get isTrusted() { return false; }

  composedPath() {
    return this.#isDispatching ? [this.#target] : [];
  }

  preventDefault() {
    this.#isPrevented = this.cancelable;
  }

  // A target has no parent.
  stopPropagation() {}

  stopImmediatePropagation() {
    this.#isStopped = true;
  }
}

class CustomEvent extends Event {
  #detail;

  constructor(type, init) {
    super(type, init);
    this.#detail = init?.detail ?? null;
  }

  get detail() {
    return this.#detail;
  }
}

function report(error) {
  nextTick(() => {
    throw error;
  });
}

/** Returns a target's listeners for a type of event. */
export let listenersOf;

export class EventTarget {
  // For each type, a map from each listener to whether it runs only once.
  #listeners;

  static {
    listenersOf = (target, type) => [...(target.#listeners?.get(type)?.keys() ?? [])];
  }

  addEventListener(type, listener, options) {
    const signal = options?.signal;
    if (!listener || signal?.aborted) return;

    this.#listeners ??= new Map();
    if (!this.#listeners.has(type)) this.#listeners.set(type, new Map());
    const listeners = this.#listeners.get(type);
    if (listeners.has(listener)) return;

    listeners.set(listener, Boolean(options?.once));
    signal?.addEventListener("abort", () => this.removeEventListener(type, listener), { once: true });
  }

  removeEventListener(type, listener) {
    this.#listeners?.get(type)?.delete(listener);
  }

  dispatchEvent(event) {
    if (!(event instanceof Event)) throw invalidType("event", "an instance of Event");

    const end = begin(event, this);
    const listeners = this.#listeners?.get(event.type) ?? new Map();
    for (const [listener, isOnce] of [...listeners]) {
      if (isStopped(event)) break;
      if (!listeners.has(listener)) continue;
      if (isOnce) this.removeEventListener(event.type, listener);

      try {
        if (typeof listener === "function") listener.call(this, event);
        else listener.handleEvent?.(event);
      } catch (error) {
        report(error);
      }
    }

    end();
    return !event.defaultPrevented;
  }
}

/** Makes classes global, under names that the bundler cannot have changed. */
export function install(classes) {
  for (const [name, Class] of Object.entries(classes)) {
    define(Class, { name });
    define(Class.prototype, { [Symbol.toStringTag]: name });
  }
  define(globalThis, classes);
}

install({ CustomEvent, Event, EventTarget });
