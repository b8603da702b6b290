// A worker whose handlers leave errors uncaught. The test runner would intercept those of its own
// process. A line on the standard input causes an error that belongs to no handler.
import { EventEmitter, once } from "node:events";
import { setImmediate, setTimeout } from "node:timers";

import { Worker } from "quorate";

const never = () => new Promise(() => {});
const gate = new EventEmitter();

function boom(message) {
  throw new RangeError(message);
}

const ENDINGS = {
  timer: () => (setTimeout(boom, 0, "timer"), never()),
  rejection: () => (Promise.resolve("rejection").then(boom), never()),
  "last-rejection": () => void (async () => boom("last-rejection"))(),
  emitter: () => (setImmediate(() => new EventEmitter().emit("error", Error("emitter"))), never()),
  "two-rejections": async () => {
    for (const one of ["first", "second"].map(async (message) => boom(message))) await one;
  },
  cleanup: (job) => (job.signal.addEventListener("abort", () => boom("cleanup")), ENDINGS.timer()),
  return: () => undefined,
};

process.stdin.once("data", (line) =>
  `${line}` === "throw\n" ? boom("unowned") : Promise.reject(new RangeError("unowned")),
);

await new Worker({ concurrency: 2 })
  .task("stray", (job) => ENDINGS[job.text](job))
  .task("bystander", () => once(gate, "open").then(() => "unharmed"))
  .task("late", (job) => (once(gate, "open").then(() => boom("late")), ENDINGS[job.text](job)))
  .task("open", () => gate.emit("open"))
  .task("listener", (job) => {
    job.signal.addEventListener("abort", () => boom("listener"));
    console.error("listening");
    return once(job.signal, "abort");
  })
  .run();
