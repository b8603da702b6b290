// A module-level worker and client in three children of node:cluster.
import cluster from "node:cluster";

import { Client, Worker } from "quorate";

const client = new Client();
const worker = new Worker().task("count", (job) => client.put("starts", job.id));

if (cluster.isPrimary) {
  for (let child = 0; child < 3; child++) cluster.fork();
} else {
  await worker.run();
}
