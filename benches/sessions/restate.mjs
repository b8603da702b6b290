// Three Restate nodes on loopback, which fsync every record on two of them, and one service.
import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { Agent, request } from "node:http";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { join } from "node:path";
import { text } from "node:stream/consumers";

import { connect } from "@restatedev/restate-sdk-clients";

import { newFolder, Program, until } from "./processes.mjs";

const HOST = "127.0.0.1";
const NODES = 3;
const SERVER = `@restatedev/restate-server-linux-${process.arch}/bin/restate-server`;

// Restate would otherwise hold a request for as long as it retries a failing handler.
const agent = new Agent({ keepAlive: true, timeout: 30_000 });

async function post(url, body) {
  const headers = { "content-type": "application/json", accept: "application/json" };
  const sent = request(url, { method: "POST", headers, agent }).end(JSON.stringify(body));
  sent.on("timeout", () => sent.destroy(new Error(`${url} did not answer`)));
  const [response] = await once(sent, "response");
  const answer = await text(response);
  assert.ok(response.statusCode < 300, `${url}: ${answer}`);
  return JSON.parse(answer);
}

async function freeAddresses(count) {
  const listeners = Array.from({ length: count }, () => createServer().listen(0, HOST));
  await Promise.all(listeners.map((listener) => once(listener, "listening")));
  const addresses = listeners.map((listener) => `${HOST}:${listener.address().port}`);
  await Promise.all(listeners.map((listener) => once(listener.close(), "close")));
  return addresses;
}

function startNode(index, partitions, { peers, admins, ingresses }) {
  const listen = (addresses) =>
    `bind-address = "${addresses[index]}"\nadvertised-address = "http://${addresses[index]}"`;
  const config = `
node-name = "node-${index + 1}"
auto-provision = ${index === 0}
default-num-partitions = ${partitions}
default-replication = 2
disable-telemetry = true
log-filter = "warn"
listen-mode = "tcp"
bind-ip = "${HOST}"
advertised-host = "${HOST}"
${listen(peers)}

[metadata-client]
addresses = ${JSON.stringify(peers.map((address) => `http://${address}`))}

[admin]
${listen(admins)}

[ingress]
${listen(ingresses)}
`;

  const folder = newFolder();
  writeFileSync(join(folder, "restate.toml"), config);
  const program = createRequire(import.meta.url).resolve(SERVER);
  return new Program(program, ["--config-file", "restate.toml"], folder, { DO_NOT_TRACK: "true" });
}

export async function startRestate(partitions) {
  const worker = Program.node("restate-service.mjs", { RESTATE_LOGGING: "ERROR" });
  const uri = await worker.firstLine();

  const peers = await freeAddresses(3 * NODES);
  const admins = peers.splice(-NODES);
  const ingresses = peers.splice(-NODES);
  const addresses = { peers, admins, ingresses };
  const servers = peers.map((_peer, index) => startNode(index, partitions, addresses));

  const urls = ingresses.map((address) => `http://${address}`);
  await until("Restate's admin API", () => post(`http://${admins[0]}/deployments`, { uri }));
  for (const url of urls) await until(url, () => post(`${url}/counter/ready/add`, 1));

  function withSdk(name, index) {
    const object = connect({ url: urls[index % NODES] }).objectClient({ name: "counter" }, name);
    return { add: () => object.add(1), count: () => object.count() };
  }

  // Restate's client uses `fetch`, which takes more CPU from the servers than `node:http` does.
  function withHttp(name, index) {
    const add = () => post(`${urls[index % NODES]}/counter/${name}/add`, 1);
    return { ...withSdk(name, index), add };
  }

  const title = `Restate, ${partitions} partition${partitions === 1 ? "" : "s"}`;
  return { servers, worker, counters: { [title]: withSdk, [`${title}, plain HTTP`]: withHttp } };
}
