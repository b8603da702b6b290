// An agent that calls upstream.mjs with `fetch` and two model clients. The input selects what it does.

import Anthropic from "@anthropic-ai/sdk";
import ms from "ms";
import OpenAI from "openai";
import { Reader, Writer } from "quorate:host/blobs@0.1.0";
import output from "quorate:host/output@0.1.0";
import journal from "quorate:workflow/journal@0.1.0";

const VERSION = "first";
const drawnAtBuildTime = await Promise.resolve(Math.random());

const encode = (text) => new TextEncoder().encode(text);
const sleep = (delay) => new Promise((resolve) => setTimeout(resolve, delay));
const request = (path, init) => fetch(process.env.UPSTREAM + path, init);
const text = async (path, init) => (await request(path, init)).text();
const post = (path, body, init) => text(path, { method: "POST", body, duplex: "half", ...init });
const errorName = (promise) => promise.then((value) => `succeeded with ${value}`, (error) => error.name);
const depth = (n) => (n === 0 ? 0 : 1 + depth(n - 1));

const options = () => ({ baseURL: process.env.UPSTREAM, apiKey: process.env.API_KEY });
const messages = [{ role: "user", content: "hello" }];
const chat = (model) => new OpenAI(options()).chat.completions.create({ model, messages, stream: true });

const commands = {
  version: () => VERSION,
  package: () => ms("2 days"),
  recurse: () => depth(20_000),
  random: () => Math.random() + drawnAtBuildTime,
  uuid: () => crypto.randomUUID(),
  types(input) {
    const writer = Writer.create();
    writer.write(input);
    return [input instanceof Uint8Array, typeof Reader.open(Writer.finish(writer)).size()];
  },
  print() {
    console.log("%s first", "printed", { second: 2 });
    return "printed";
  },
  async fail() {
    await sleep(1);
    throw new RangeError("out of biscuits");
  },
  timerFails: () => new Promise(() => setTimeout(() => JSON.parse("{"))),
  hostFault: () => journal.sleep("outside a task", 1),
  stray: () => setTimeout(() => JSON.parse("{"), 10) && "set",
  outlast: () => sleep(20).then(() => "awake"),

  concurrent: () => Promise.all([1, 2, 3, 4].map(() => text("/barrier"))),
  async many() {
    let succeeded = 0;
    for (let i = 0; i < 1500; i++) succeeded += (await request("/echo")).ok;
    return succeeded;
  },
  // Together, these bodies are larger than an instance's memory.
  async manyUploads() {
    const body = new Uint8Array(1_000_000);
    for (let i = 0; i < 300; i++) await post("/discard", body);
    return "sent";
  },
  async abortCloses() {
    const controller = new AbortController();
    await request("/watched", { signal: controller.signal });
    controller.abort();
    return text("/await-close");
  },
  async throwIfAborted() {
    try {
      AbortSignal.abort(new RangeError()).throwIfAborted();
      return "not thrown";
    } catch (error) {
      await sleep(1);
      return error.name;
    }
  },
  // The engine's own way to read a blob would wait for the end of the other request.
  async blobDuringRequest() {
    const controller = new AbortController();
    const silent = errorName(request("/silent", { signal: controller.signal }));
    const { length } = await new Response(new Blob(["a".repeat(100_000)])).text();
    controller.abort();
    return [length, await silent];
  },
  gzip: () => text("/gzip"),
  cut: () => Promise.all(["/cut-chunked", "/cut-length", "/cut-gzip"].map((path) => errorName(text(path)))),
  async large() {
    let length = 0;
    for await (const chunk of (await request("/large")).body) length += chunk.length;
    return length;
  },
  async redirect() {
    const response = await request("/moved", { method: "POST", body: "hoot" });
    const copy = response.clone();
    return [response.redirected, new URL(response.url).pathname, await copy.text(), (await response.bytes()).length];
  },
  emptyPost: () => post("/echo"),
  requestObject: async () => (await fetch(new Request(`${process.env.UPSTREAM}/echo`, { method: "PUT", body: "a" }))).text(),
  header: async () => (await request("/header")).headers.get("x-name"),
  form() {
    const form = new FormData();
    form.append("purpose", "test");
    form.append("file", new Blob(["hoot"]), "owl.txt");
    return post("/files", form);
  },
  upload() {
    async function start(controller) {
      controller.enqueue(encode("first "));
      controller.enqueue(encode(await text("/upload-started")));
      controller.close();
    }
    return post("/upload", new ReadableStream({ start }), { headers: { "quorate-upload": "stream" } });
  },
  failedUpload: () => errorName(post("/echo", new ReadableStream({ pull: () => Promise.reject(new RangeError()) }))),
  timeouts: () =>
    Promise.all(["/silent", "/stalled"].map((path) => errorName(post(path, "a", { signal: AbortSignal.timeout(500) })))),
  reset: () => errorName(post("/reset", "a".repeat(4_000_000))),

  async openai() {
    let answer = "";
    for await (const chunk of await chat("short")) answer += chunk.choices[0].delta.content;
    return answer;
  },
  async openaiStopsEarly() {
    for await (const chunk of await chat("short")) return chunk.choices[0].delta.content;
  },
  async openaiFile() {
    const file = new File(["hoot"], "owl.txt");
    return new OpenAI(options()).files.create({ file, purpose: "test" });
  },
  anthropic: () => new Anthropic(options()).messages.stream({ model: "short", max_tokens: 9, messages }).finalText(),
  async relay() {
    for await (const chunk of await chat("lockstep")) output.write(encode(chunk.choices[0].delta.content));
    return VERSION;
  },
};

export const working = {
  describe: () => ({ name: "clients", capabilities: ["clients"] }),

  async handle({ input }) {
    const command = commands[new TextDecoder().decode(input.val)];
    if (!command) throw { tag: "invalid", val: "unknown command" };
    return { tag: "inline", val: encode(await command(input.val)) };
  },
};
