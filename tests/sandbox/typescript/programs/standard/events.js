import EventEmitter, { on, once } from "node:events";

export function emitters({ see, fails }) {
  see(() => {
    const calls = [];
    const emitter = new EventEmitter();
    const listener = (value) => calls.push(`on ${value}`);
    emitter.on("newListener", (name) => calls.push(`added ${name}`));
    emitter.on("a", listener).once("a", () => calls.push("once"));
    emitter.prependListener("a", () => calls.push("first"));
    emitter.emit("a", 1);
    emitter.off("a", listener).emit("a", 2);
    return [calls, emitter.listenerCount("a"), emitter.eventNames(), emitter.emit("b")];
  });
  see(() => {
    function Legacy() {
      EventEmitter.call(this);
    }
    Object.setPrototypeOf(Legacy.prototype, EventEmitter.prototype);
    return new Legacy().setMaxListeners(3).getMaxListeners();
  });
  see(async () => {
    const emitter = new EventEmitter();
    const values = on(emitter, "a");
    setTimeout(() => emitter.emit("a", 1, 2));
    return [await once(emitter, "a"), await values.next(), await values.return()];
  });
  fails(() => new EventEmitter().emit("error", new RangeError()));
  fails(() => new EventEmitter().emit("error", "text"));
  fails(() => once(new EventEmitter(), "a", { signal: AbortSignal.abort() }));
}

export function targetsAndSignals({ see, fails }) {
  see(() => {
    const details = [];
    const target = new EventTarget();
    target.addEventListener("a", (event) => details.push(event.detail), { once: true });
    target.addEventListener("a", (event) => event.preventDefault());
    const dispatch = (detail) =>
      target.dispatchEvent(new CustomEvent("a", { detail, cancelable: true }));
    return [dispatch(1), dispatch(2), details];
  });
  see(() => {
    const controller = new AbortController();
    const either = AbortSignal.any([controller.signal, new AbortController().signal]);
    controller.abort("enough");
    return [either.aborted, either.reason];
  });
  fails(() => AbortSignal.abort().throwIfAborted());
}
