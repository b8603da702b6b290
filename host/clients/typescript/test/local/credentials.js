// A token in a file. The conformance suite replaces the credentials of running workers.
import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { Client } from "quorate";

import { cluster, patient } from "./support.js";

function temporaryFile(t) {
  const folder = mkdtempSync(join(tmpdir(), "quorate-"));
  t.after(() => rmSync(folder, { recursive: true }));
  return join(folder, "token");
}

test("a token file may start with a byte order mark", async (t) => {
  const tokenFile = temporaryFile(t);
  writeFileSync(tokenFile, `\ufeff${cluster.token}\r\n`);
  const client = new Client({ ...patient, url: cluster.url, tokenFile });
  t.after(() => client.close());

  assert.equal(await client.get("credentials/absent"), undefined);
});

test("a token file in UTF-16 is refused with the cause", async (t) => {
  const tokenFile = temporaryFile(t);
  const connect = () => new Client({ ...patient, url: cluster.url, tokenFile });
  writeFileSync(tokenFile, "wrong");
  const client = connect();
  t.after(() => client.close());

  for (const [mark, message] of [
    ["", /printable ASCII/],
    ["\ufeff", /not UTF-8/],
  ]) {
    const littleEndian = Buffer.from(mark + cluster.token, "utf16le");
    for (const data of [littleEndian, Buffer.from(littleEndian).swap16()]) {
      writeFileSync(tokenFile, data);
      assert.throws(connect, { kind: "config", message });
    }
  }

  // A running client keeps its token, and names the cause once a node refuses that.
  await assert.rejects(client.get("credentials/key"), { kind: "unauthorized", message: /not UTF-8/ });
});

test("a call reads the token file first, and the wait for a new file ends", async (t) => {
  const tokenFile = temporaryFile(t);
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
