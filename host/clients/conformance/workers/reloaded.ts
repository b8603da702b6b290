/** A module with a worker, which a handler evaluates several times in one process. */

import { Worker } from "quorate";

const { CONFORMANCE_EVALUATION: evaluation, CONFORMANCE_RELOADED_NAME: name } = process.env;

const worker = new Worker(name ? { name } : {});
void worker.task("reloaded", () => evaluation).run();
