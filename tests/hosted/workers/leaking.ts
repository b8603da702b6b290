// Reveals its secret in every way that the node redacts. leaking.py does the same.

import { type StepFailedError, Worker } from "quorate";

const KEY = process.env.API_KEY;

function refuse(): never {
  throw Object.assign(new RangeError(`refused ${KEY}`), { key: KEY });
}

const worker = new Worker();

worker.task("fail", refuse);
worker.task("stuck", (job) => job.step("pay", refuse));

worker.session("chat", async (job) => {
  console.log(`logged ${KEY}`);
  job.emit({ order: 154321 });
  job.emit({ key: KEY });
  await job.step("ask", () => void job.emit(`in a step ${KEY}`));

  const seen = await job.step("pay", refuse).catch(({ reason, cause }: StepFailedError) => {
    const { message, key } = cause as RangeError & { key: string };
    return [reason.replace("RangeError: ", ""), message, key];
  });
  const first = await job.step("first", () => seen);
  await job.waitForSignal("go");
  return [first, seen];
});

await worker.run();
