import { context, runIn } from "../guest/context.js";

export class AsyncResource {
  static bind(body, type, self) {
    return new AsyncResource().bind(body, self);
  }

  #values = context.current;

  runInAsyncScope(body, self, ...args) {
    return runIn(this.#values, Reflect.apply, body, self, args);
  }

  bind(body, self) {
    const values = this.#values;
    return function (...args) {
      return runIn(values, Reflect.apply, body, self ?? this, args);
    };
  }

  // Only the hooks of `createHook`, which the sandbox lacks, would hear of this.
  emitDestroy() {
    return this;
  }
}

export class AsyncLocalStorage {
  static bind = (body) => AsyncResource.bind(body);

  static snapshot() {
    const values = context.current;
    return (body, ...args) => runIn(values, body, ...args);
  }

  // The key of this storage's values. `disable` forgets them all by replacing it.
  #key = {};

  getStore() {
    return context.current?.get(this.#key);
  }

  run(value, body, ...args) {
    return runIn(new Map(context.current).set(this.#key, value), body, ...args);
  }

  exit(body, ...args) {
    return this.run(undefined, body, ...args);
  }

  enterWith(value) {
    context.current = new Map(context.current).set(this.#key, value);
  }

  disable() {
    this.#key = {};
  }
}
