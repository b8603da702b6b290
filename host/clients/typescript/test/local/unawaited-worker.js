// A worker whose workflows await a failing step late. It has a process of its own, because the test
// runner would intercept unhandled rejections. Each effect is a line on the standard error.
import { EventEmitter, once } from "node:events";
import { setImmediate } from "node:timers/promises";

import { Worker } from "quorate";

const STARTS = {
  step: (job, flaky) => job.step("flaky", flaky),
  "job.all": (job, flaky) => job.all([job.step("flaky", flaky), job.step("other", () => 1)]),
  "job.first": (job, flaky) => job.first([job.step("flaky", flaky), job.sleep("late", "1h")]),
  then: (job, flaky) => job.step("flaky", flaky).then(String),
  "Promise.all": (job, flaky) => Promise.all([job.step("flaky", flaky)]),
  async: async (job, flaky) => await job.step("flaky", flaky),
  // The step's callback throws, so the step itself never ends.
  callback(job, flaky) {
    const later = (resolve) => globalThis.setImmediate(() => resolve(flaky()));
    return job.step("flaky", () => new Promise(later));
  },
};

async function order(job) {
  const log = (effect) => console.error(`${job.id} ${effect}`);
  const failures = new EventEmitter();
  const failed = job.attempt === 1 && once(failures, "failed");

  function flaky() {
    log("flaky");
    if (failures.emit("failed")) throw new Error("down");
  }

  async function charge() {
    log("charge");
    await failed;
    // The failure gets its turn to reach the handler while this step still runs.
    for (let turn = 0; turn < 4; turn++) await setImmediate();
  }

  const early = STARTS[job.text](job, flaky);
  await job.step("charge", charge);
  await job.step("mail", () => log("mail"));
  await early;
  log("end");
}

await new Worker({ concurrency: 16, logger: { warn() {} } })
  .task("fail", order)
  .task("pause", order, { onFailure: "pause" })
  .run();
