// A Hono application that knows nothing of Quorate.

import { Hono } from "hono";
import { fire } from "hono/service-worker";
import { streamText } from "hono/streaming";

const app = new Hono();

const upstream = async (c, path, init) => (await fetch(`http://${c.req.query("upstream")}${path}`, init)).text();

app.get("/", (c) => c.text("Hello"));
app.get("/owls/:name", (c) => c.json({ name: c.req.param("name"), page: c.req.query("page") }));
app.post("/owls", async (c) => c.json({ created: (await c.req.json()).name }, 201));

app.get("/stream", (c) =>
  streamText(c, async (stream) => {
    await stream.write("first");
    await stream.write(await upstream(c, "/gate"));
  }),
);

app.get("/later", (c) => {
  c.executionCtx.waitUntil(upstream(c, "/gate").then((body) => upstream(c, "/report", { method: "POST", body })));
  return c.text("accepted", 202);
});

// By default, the adapter would fetch an unknown path from the network.
fire(app, { fetch: undefined });
