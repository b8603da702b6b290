import net from "node:net";
import { PassThrough } from "node:stream";
import tls from "node:tls";

import { Worker } from "quorate";

import * as cases from "./cases.js";

const UNSUPPORTED = {
  "createServer of node:net": () => net.createServer(),
  "createServer of node:tls": () => tls.createServer(),
  "Unix sockets": () => net.connect("/nowhere.sock"),
  "the option localAddress": (port) => net.connect({ port, localAddress: "127.0.0.1" }),
  "the option ciphers": (port) => tls.connect({ port, ciphers: "HIGH" }),
  "TLS over a stream": () => tls.connect({ socket: new PassThrough() }),
  "the constructor of TLSSocket": () => new tls.TLSSocket(new net.Socket()).write("x"),
};

const worker = new Worker();

worker.task("case", (job) => {
  const [name, ports] = job.json();
  return Promise.resolve(cases[name](ports)).then(JSON.stringify);
});

worker.task("unsupported", (job) =>
  Object.entries(UNSUPPORTED).map(([what, use]) => {
    try {
      return [what, String(use(job.json().plainPort))];
    } catch (error) {
      return [what, error.message];
    }
  }),
);

worker.task("too many", async (job) => {
  const sockets = Array.from({ length: 33 }, () => net.connect(job.json().plainPort, "127.0.0.1"));
  const outcomeOf = (socket) => new Promise((resolve) => socket.on("connect", () => resolve("open")).on("error", ({ code }) => resolve(code)));

  const outcomes = await Promise.all(sockets.map(outcomeOf));
  for (const socket of sockets) socket.destroy();
  return outcomes;
});

await worker.run();
