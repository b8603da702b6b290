// A token in a file. The conformance suite replaces the credentials of running workers.
import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { Client } from "quorate";

import { cluster, patient } from "./support.js";

test("a call reads the token file first, and the wait for a new file ends", async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "quorate-"));
  t.after(() => rmSync(folder, { recursive: true }));
  const tokenFile = join(folder, "token");
  writeFileSync(tokenFile, cluster.token);
  const client = new Client({ ...patient, url: cluster.url, tokenFile });
  t.after(() => client.close());
  await client.put("credentials/key", "value");

  writeFileSync(tokenFile, "wrong");
  await assert.rejects(client.call("nobody"), { kind: "unauthorized", transient: true });

  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 121_000);
  await assert.rejects(client.get("credentials/key"), { kind: "unauthorized", transient: false });

  writeFileSync(tokenFile, cluster.token);
  assert.equal((await client.get("credentials/key")).text, "value");
});
