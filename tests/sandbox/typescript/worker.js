// Runs cases in the sandbox.

import { Worker } from "quorate";

import { run } from "./programs/observe.js";

const worker = new Worker();
worker.task("observe", (job) => run(job.text));
await worker.run();
