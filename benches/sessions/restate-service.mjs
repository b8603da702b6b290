// The counter as a Restate virtual object. Prints its URL.
import { createServer } from "node:http2";

import * as restate from "@restatedev/restate-sdk";

const counter = restate.object({
  name: "counter",
  handlers: {
    async add(context, amount) {
      const count = ((await context.get("count")) ?? 0) + amount;
      context.set("count", count);
      return count;
    },
    count: async (context) => (await context.get("count")) ?? 0,
  },
});

// The SDK's own server would listen on every interface.
const server = createServer(restate.createEndpointHandler({ services: [counter] }));
server.listen(0, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}`));
