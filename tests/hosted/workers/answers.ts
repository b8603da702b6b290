// Handlers for which an imitation of Node.js could give a plausible wrong answer.

import { get } from "node:http";
import { text } from "node:stream/consumers";
import { createGunzip, gzipSync } from "node:zlib";

import { WebClient } from "@slack/web-api";
import jwt from "jsonwebtoken";
import { DateTime } from "luxon";
import { Worker } from "quorate";

import { keyAtImport } from "settings";

const LATE = new Date("2027-01-04T23:30:00Z");
const { MOCK_URL } = process.env;
const hex = (bytes: ArrayBuffer) => Buffer.from(bytes).toString("hex");
const worker = new Worker({ concurrency: 2 });

worker.task("key", () => keyAtImport);
worker.task("buffer", () => [Buffer.alloc(3, "a").toString(), Buffer.from([1, 2]).readUInt16BE()]);
worker.task("source", () => ["import.meta.url", "require.main === module", import.meta.url]);
worker.task("normalize", () => ["e\u0301".normalize(), "\ufb01é".normalize("NFKD")]);

worker.task("date", ({ text: locale }) => LATE.toLocaleDateString(locale, { timeZone: "Europe/Berlin" }));
worker.task("local", () => [String(LATE), LATE.getHours(), new Date(2027, 6, 1).toISOString()]);
worker.task("numbers", () => [(1234567.891).toLocaleString("de-DE"), (0.256).toLocaleString("en-US", { style: "percent" })]);
worker.task("sorting", () => ["de", "sv"].map((locale) => ["z", "ä", "B", "a"].sort((one, other) => one.localeCompare(other, locale)).join("")));
worker.task("list", ({ text: locale }) => new Intl.ListFormat(locale).format(["España", "Francia", "Italia"]));
worker.task("percent-unit", ({ text: locale }) => (11).toLocaleString(locale, { style: "unit", unit: "percent" }));
export const CUSTOMERS_LOCALES = ["ar-EG", "de-CH"];
worker.task("amount", ({ text: locale }) => (1234.5).toLocaleString(locale));
worker.task("named-locale", () => LATE.toLocaleDateString("fi-FI", { timeZone: "UTC", month: "long" }));

worker.task("fetch", async () => {
  const response = await fetch(`${MOCK_URL}/latin1`);
  return [response.status, await response.text()];
});

worker.task("node-modules", async () => {
  const status = await new Promise((resolve) => get(`${MOCK_URL}/latin1`, (response) => resolve(response.resume().statusCode)));
  return [status, await text(createGunzip().end(gzipSync("unpacked")))];
});

worker.task("aes-gcm", async () => {
  const key = await crypto.subtle.importKey("raw", new Uint8Array(16), "AES-GCM", false, ["encrypt"]);
  return hex(await crypto.subtle.encrypt({ name: "AES-GCM", iv: new Uint8Array(12) }, key, new Uint8Array(16)));
});

worker.task("pbkdf2", async () => {
  const key = await crypto.subtle.importKey("raw", Buffer.from("password"), "PBKDF2", false, ["deriveBits"]);
  return hex(await crypto.subtle.deriveBits({ name: "PBKDF2", hash: "SHA-256", salt: Buffer.from("salt"), iterations: 3000 }, key, 320));
});

worker.task("jsonwebtoken", () => jwt.sign({ sub: "owl" }, "secret", { noTimestamp: true }));
worker.task("luxon", () => DateTime.fromJSDate(LATE, { zone: "Asia/Tokyo", locale: "fr" }).toFormat("cccc d LLLL HH:mm"));
worker.task("slack", async () => {
  const slack = new WebClient("token", { slackApiUrl: `${MOCK_URL}/slack/` });
  return (await slack.chat.postMessage({ channel: "general", text: "grüß dich" })).message?.text;
});

worker.task("log", async ({ text: word }) => {
  const logging = new TransformStream({ transform: (part) => console.error("%s in a stream", part) });
  console.debug("%s at first", word);
  await ReadableStream.from([word]).pipeThrough(logging).getReader().read();
});

await worker.run();
