// The memory of idle sessions on one node, including their state: the key `count` with one digit.
//
// A node that has run the turns also holds their log, and memory that their tasks have freed. So
// each figure is that of a new process, which is restored from the node's backup.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { rmSync, statSync } from "node:fs";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";

import { isolatedIn, Program, until } from "./processes.mjs";
import { startQuorate } from "./quorate.mjs";

const SENDERS = 512;
// The shortest retention of events.
const RETENTION_MS = 1_000;
// The time that the allocator gets to return the memory of the snapshot.
const SETTLE_MS = 5_000;

const nameOf = (index) => `customer-${index}`;
const isEmpty = async (iterator) => (await iterator.next()).done;

/** Gives each session one turn, and waits until the turns' tasks have expired. */
async function fill(client, sessions, keepsEvents) {
  const settings = keepsEvents ? {} : { eventRetentionMs: RETENTION_MS };
  const options = { fields: { retention_ms: RETENTION_MS } };
  let sent = 0;
  const sendTheRest = async () => {
    while (sent < sessions)
      await client.session("counter", nameOf(sent++), settings).send(1, options);
  };
  await Promise.all(Array.from({ length: SENDERS }, sendTheRest));
  await until("the tasks to expire", () => isEmpty(client.tasks({ limit: 1 })));

  let last;
  for await (const session of client.sessions())
    if (!(last?.active > session.active)) last = session;
  // A session lists the ended turns whose events it keeps.
  const hasEvents = async () => "turns" in (await client.session("counter", last.name).info());
  await until("the events' retention", async () => (await hasEvents()) === keepsEvents);
}

async function verify(client, sessions) {
  let count = 0;
  for await (const { state_keys, ended_turns, open_turns } of client.sessions()) {
    assert.deepEqual([state_keys, ended_turns, open_turns], [1, 1, 0]);
    count++;
  }
  assert.equal(count, sessions);
}

async function measure(sessions, keepsEvents) {
  const { servers, worker, client, folder, env } = await startQuorate(1);
  const settings = { ...isolatedIn(folder, env), stdio: "pipe" };
  const cli = (...args) => execFileSync(process.env.QUORATE, args, settings);
  if (sessions > 0) await fill(client, sessions, keepsEvents);
  await worker.kill();
  cli("cluster", "backup", "backup");
  await servers[0].kill();

  const config = join(folder, "data/node-1/node.toml");
  rmSync(join(folder, "data/node-1/data"), { recursive: true });
  cli("cluster", "restore", "backup", "--file", config);
  const node = new Program(process.env.QUORATE, ["node", "run", "--file", config], folder);
  await until("the restored node", () => client.queues());

  await setTimeout(SETTLE_MS);
  const bytes = node.anonymousBytes();
  await verify(client, sessions);
  await node.kill();
  return { bytes, backupBytes: statSync(join(folder, "backup")).size };
}

export async function* memory({ sessions }) {
  const empty = await measure(0);
  const row = (title, count, { bytes, backupBytes }) => ({
    Node: title,
    Sessions: count,
    "Anonymous MiB": bytes / 2 ** 20,
    "Bytes/session": count > 0 ? (bytes - empty.bytes) / count : undefined,
    "Backup bytes/session": count > 0 ? (backupBytes - empty.backupBytes) / count : undefined,
  });

  yield row("Empty", 0, empty);
  yield row("Tasks and events expired", sessions, await measure(sessions, false));
  yield row("Tasks expired, end event kept", sessions, await measure(sessions, true));
}
