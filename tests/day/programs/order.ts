// The surroundings that the order workflow in the TypeScript client's README takes for granted.
import { Worker } from "quorate";

async function pay(payment: string): Promise<unknown> {
  const response = await fetch(process.env.BANK_URL!, { method: "POST", body: payment });
  return response.json();
}

// The idempotency key is left out, because it would hide a repeated step.
const chargeCard = (order: { items: string[] }) => pay(`charge ${order.items[0]}`);
const refund = (charge: unknown) => pay(`refund ${JSON.stringify(charge)}`);

const worker = new Worker();
worker.task("ship", async (job) => {
  await pay(`postage ${job.text}`);
});

// HANDLER

await worker.run();
