import { bind, context, runIn } from "../guest/context.js";

export class AsyncLocalStorage {
  static bind = bind;

  static snapshot() {
    const values = context.current;
    return (body, ...args) => runIn(values, body, ...args);
  }

  getStore() {
    return context.current?.get(this);
  }

  run(value, body, ...args) {
    return runIn(new Map(context.current).set(this, value), body, ...args);
  }

  exit(body, ...args) {
    return this.run(undefined, body, ...args);
  }
}

export class AsyncResource {
  static bind = bind;

  #values = context.current;

  runInAsyncScope(body, self, ...args) {
    return runIn(this.#values, () => body.apply(self, args));
  }
}
