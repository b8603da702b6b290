import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";

export function timers({ see, fails }) {
  see(async () => {
    const order = [];
    setTimeout(() => order.push("late"), 80);
    setTimeout((name) => order.push(name), 40, "early");
    clearTimeout(setTimeout(() => order.push("cancelled"), 1));
    setImmediate(() => order.push("immediate"));
    queueMicrotask(() => order.push("microtask"));
    await sleep(160);
    return order;
  });
  see(async () => {
    const order = [];
    setImmediate(() => order.push("immediate"));
    process.nextTick((name) => order.push(name), "tick");
    order.push("now");
    await nextTurn();
    return order;
  });
  see(() => {
    const timer = setInterval(() => {}, 1000);
    const states = [timer.hasRef(), timer.unref().hasRef(), timer.refresh() === timer];
    clearInterval(timer);
    return states;
  });
  see(async () => {
    const started = performance.now();
    return [await sleep(30, "value"), performance.now() - started > 25];
  });
  fails(() => sleep(5000, null, { signal: AbortSignal.timeout(5) }));
}

export function asyncContext({ see, url }) {
  const storage = new AsyncLocalStorage();
  const current = () => storage.getStore();
  const inBoth = (action) => Promise.all(["a", "b"].map((name) => storage.run(name, action)));

  see(() => inBoth(() => Promise.resolve().then(current)));
  see(() => inBoth(() => new Promise((resolve) => setTimeout(() => resolve(current()), 5))));
  see(() =>
    inBoth(async () => {
      await sleep(5);
      const afterTimer = current();
      await (await fetch(`${url}/web/echo`)).text();
      return [afterTimer, current()];
    }),
  );
  see(() => [current(), storage.run("a", () => storage.exit(current))]);
  see(() =>
    storage.run(
      "b",
      storage.run("a", () => AsyncResource.bind(current)),
    ),
  );
  see(() => storage.run("a", () => AsyncLocalStorage.snapshot())(current));
}
