// A workflow that branches on the cause of a recorded failure. The tests bundle it.
import { TimedOutError, Worker } from "quorate";

async function order(job) {
  const quote = job.step("quote", () => new Promise(() => undefined), { timeoutMs: 1 });
  const { cause } = await quote.catch((error) => error);
  const branch = cause instanceof TimedOutError ? "fallback" : "refund";
  await job.step(branch, () => undefined);

  await job.waitForSignal("go");
  return [branch, cause.name];
}

void new Worker().task("order", order, { strict: true }).run();
