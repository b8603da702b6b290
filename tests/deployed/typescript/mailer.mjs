// A workflow of 30 slow steps. Each line of its output stands for a mail.
import { setTimeout } from "node:timers/promises";

import { Worker } from "quorate";

async function mail(job) {
  for (let n = 0; n < 30; n++) {
    await job.step(`mail/${n}`, async () => {
      console.log(n);
      await setTimeout(1_100);
    });
  }
}

await new Worker().task("mail", mail).run();
