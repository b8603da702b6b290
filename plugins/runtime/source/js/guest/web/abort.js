// `AbortController` and `AbortSignal`. The engine's `AbortSignal.any` loses its reason and its listeners.

import { after } from "../../target/runtime/starlingmonkey/event-loop.js";
import { checkInteger, invalidType } from "../errors.js";
import { guard } from "../uncaught.js";
import { Event, EventTarget, install, listenersOf } from "./events.js";

const OWN = Symbol("own");
const SWEEP_SIZE_MIN = 64;

let abort;

class AbortSignal extends EventTarget {
  #isAborted = false;
  #reason;
  #onAbort = null;
  // For a signal of `any`: the signals that it follows, none of which is itself such a signal.
  #sources;
  // The signals that follow this one. A lasting signal must keep only those that have a listener.
  #followers;
  #heardFollowers;
  #sweepSize = SWEEP_SIZE_MIN;

  static {
    abort = (signal, reason = new DOMException("This operation was aborted", "AbortError")) => {
      if (signal.#isAborted) return;

      const followers = (signal.#followers ?? []).map((weak) => weak.deref());
      const signals = [signal, ...followers.filter((one) => one && !one.#isAborted)];
      signal.#followers = undefined;
      for (const one of signals) {
        one.#isAborted = true;
        one.#reason = reason;
        one.#tellSources();
      }
      for (const one of signals) one.dispatchEvent(new Event("abort"));
    };
  }

  static abort(reason) {
    const signal = new AbortSignal(OWN);
    abort(signal, reason);
    return signal;
  }

  static timeout(ms) {
    checkInteger("delay", ms, 0, 2 ** 32 - 1);
    const signal = new AbortSignal(OWN);
    after(ms, guard(() => abort(signal, new DOMException("The operation was aborted due to timeout", "TimeoutError"))));
    return signal;
  }

  static any(given) {
    const signals = [...given];
    if (!signals.every((one) => one instanceof AbortSignal)) throw invalidType("signals", "an array of AbortSignal");

    const aborted = signals.find((one) => one.#isAborted);
    if (aborted) return AbortSignal.abort(aborted.#reason);

    const signal = new AbortSignal(OWN);
    signal.#sources = new Set(signals.flatMap((one) => [...(one.#sources ?? [one])]));
    for (const source of signal.#sources) source.#addFollower(signal);
    return signal;
  }

  constructor(key) {
    if (key !== OWN) throw new TypeError("Illegal constructor");
    super();
  }

  get aborted() {
    return this.#isAborted;
  }

  get reason() {
    return this.#reason;
  }

  get onabort() {
    return this.#onAbort;
  }

  set onabort(listener) {
    this.#onAbort = typeof listener === "function" ? listener : null;
    if (this.#onAbort) this.addEventListener("abort", this.#callOnAbort);
    else this.removeEventListener("abort", this.#callOnAbort);
  }

  throwIfAborted() {
    if (this.#isAborted) throw this.#reason;
  }

  addEventListener(type, listener, options) {
    super.addEventListener(type, listener, options);
    this.#tellSources();
  }

  removeEventListener(type, listener) {
    super.removeEventListener(type, listener);
    this.#tellSources();
  }

  #callOnAbort(event) {
    this.#onAbort(event);
  }

  #addFollower(signal) {
    this.#followers ??= [];
    this.#heardFollowers ??= new Set();
    this.#followers.push(new WeakRef(signal));
    if (this.#followers.length < this.#sweepSize) return;

    this.#followers = this.#followers.filter((weak) => weak.deref()?.aborted === false);
    this.#sweepSize = Math.max(SWEEP_SIZE_MIN, 2 * this.#followers.length);
  }

  #tellSources() {
    if (!this.#sources) return;

    const isHeard = !this.#isAborted && listenersOf(this, "abort").length > 0;
    for (const source of this.#sources) {
      if (isHeard) source.#heardFollowers.add(this);
      else source.#heardFollowers.delete(this);
    }
  }
}

class AbortController {
  #signal = new AbortSignal(OWN);

  get signal() {
    return this.#signal;
  }

  abort(reason) {
    abort(this.#signal, reason);
  }
}

install({ AbortController, AbortSignal });
