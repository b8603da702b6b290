// An order as a durable workflow: charges, ships each item in a child task, and awaits approval.

import journal from "quorate:workflow/journal@0.1.0";

const DAY_MS = 86_400_000;

const encode = (text) => new TextEncoder().encode(text);
const decode = (bytes) => new TextDecoder().decode(bytes);

export const working = {
  describe: () => ({ name: "order", capabilities: ["order", "ship"] }),

  handle({ capability, input }) {
    if (input.tag !== "inline") throw { tag: "invalid", val: "send the items inline" };
    const text = decode(input.val);
    return { tag: "inline", val: encode(capability === "ship" ? `shipped ${text}` : order(text)) };
  },
};

function order(items) {
  pay("charge");
  const parts = items.split(",").map((item, i) => {
    journal.spawn(`ship/${i}`, "ship", encode(item), undefined);
    return `ship/${i}`;
  });
  const lines = journal.all(parts).map(({ tag, val }) => {
    if (tag === "failed") throw { tag: "invalid", val };
    return decode(val);
  });
  if (!journal.signal("approval", DAY_MS)) {
    pay("refund");
    return "refunded";
  }
  journal.sleep("cool-off", 100);
  return lines.join("\n");
}

// A step that stands in for a request to a payment service.
function pay(name) {
  if (journal.beginStep(name)) return;
  console.log("paying with key", journal.key(name));
  journal.endStep(name, { tag: "succeeded", val: encode("paid") });
}
