// A mock of two model APIs, and of servers that misbehave. Prints its address.

import { once } from "node:events";
import { createServer } from "node:http";
import { buffer, json, text } from "node:stream/consumers";
import { gzipSync } from "node:zlib";

const KEY = "sk-mock-key";
const TOKENS = ["Owls ", "hoot ", "🦉"];

function deferred() {
  let resolve;
  const promise = new Promise((settle) => (resolve = settle));
  return { promise, resolve };
}

const barrier = [];
const uploadStarted = deferred();
const lockstep = deferred();
const gate = deferred();
const background = deferred();
const closed = deferred();

const openEvents = (response) => response.writeHead(200, { "content-type": "text/event-stream" });
const chatEvent = (content) => `data: ${JSON.stringify({ choices: [{ index: 0, delta: { content } }] })}\n\n`;
const cut = (response) => response.write("half", () => response.socket.end());
const gzip = (response) => response.setHeader("content-encoding", "gzip");

const routes = {
  async "/chat/completions"(request, response) {
    if (request.headers.authorization !== `Bearer ${KEY}`) return response.writeHead(401).end();
    const { model } = await json(request);
    openEvents(response);
    if (model === "short") return response.end(`${TOKENS.map(chatEvent).join("")}data: [DONE]\n\n`);
    response.write(chatEvent("start"));
    lockstep.resolve(response);
  },

  // Sends the request's body as the next token of the lockstep model. An empty body ends the stream.
  async "/token"(request, response) {
    const token = await text(request);
    const stream = await lockstep.promise;
    if (token) stream.write(chatEvent(token));
    else stream.end("data: [DONE]\n\n");
    response.end();
  },

  "/v1/messages"(request, response) {
    if (request.headers.authorization !== `Bearer ${KEY}`) return response.writeHead(401).end();
    const events = [
      { type: "message_start", message: { id: "1", role: "assistant", content: [], usage: {} } },
      { type: "content_block_start", index: 0, content_block: { type: "text", text: "" } },
      ...TOKENS.map((text) => ({ type: "content_block_delta", index: 0, delta: { type: "text_delta", text } })),
      { type: "content_block_stop", index: 0 },
      { type: "message_stop" },
    ];
    openEvents(response);
    for (const event of events) response.write(`event: ${event.type}\ndata: ${JSON.stringify(event)}\n\n`);
    response.end();
  },

  async "/files"(request, response) {
    const form = await new Response(await buffer(request), { headers: request.headers }).formData();
    response.end(`${form.get("purpose")} ${form.get("file").name} ${await form.get("file").text()}`);
  },

  // Answers only once four requests are open.
  "/barrier"(request, response) {
    if (barrier.push(response) === 4) for (const waiting of barrier.splice(0)) waiting.end("met");
  },

  async "/upload"(request, response) {
    await once(request, "readable");
    uploadStarted.resolve("second");
    response.end(await text(request));
  },
  "/upload-started": async (request, response) => response.end(await uploadStarted.promise),

  "/gate": async (request, response) => response.end(await gate.promise),
  "/open-gate": async (request, response) => response.end(gate.resolve(await text(request))),
  "/report": async (request, response) => response.end(background.resolve(await text(request))),
  "/await-report": async (request, response) => response.end(await background.promise),

  "/watched": (request, response) => response.on("close", () => closed.resolve("closed")).write("half"),
  "/await-close": async (request, response) => response.end(await closed.promise),

  "/discard": (request, response) => request.resume().on("end", () => response.end()),
  "/echo": async (request, response) =>
    response.end(`${request.method} ${request.headers["content-length"]} [${await text(request)}]`),
  "/moved": (request, response) => response.writeHead(307, { location: "/echo" }).end(),
  "/header": (request, response) => response.setHeader("x-name", "café").end(),
  "/large": (request, response) => response.end(Buffer.alloc(20_000_000)),
  "/gzip": (request, response) => gzip(response).end(gzipSync("unpacked")),
  "/cut-gzip": (request, response) => gzip(response).end(gzipSync("unpacked").subarray(0, 15)),
  "/cut-chunked": (request, response) => cut(response),
  "/cut-length": (request, response) => cut(response.setHeader("content-length", 8)),
  "/reset": (request) => request.socket.destroy(),
  "/stalled": (request, response) => response.write("half"),
  "/silent"() {},
};

const server = createServer(async (request, response) => {
  try {
    await routes[request.url](request, response);
  } catch (error) {
    response.writeHead(400).end(String(error));
  }
});
server.listen(0, "127.0.0.1", () => console.log(`127.0.0.1:${server.address().port}`));
