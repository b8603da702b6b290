// The counter as a Quorate session.
import { Worker } from "quorate";

const worker = new Worker({ concurrency: 512 });
worker.session("counter", async (job, amount) => {
  const count = (await job.state.get("count", 0)) + amount;
  job.state.set("count", count);
  return count;
});
await worker.run();
