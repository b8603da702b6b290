// Each case talks to server.js, and must give the same answer in the sandbox as in Node.js.

import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import net from "node:net";
import { buffer, text } from "node:stream/consumers";
import tls from "node:tls";

const EVENTS = ["connect", "ready", "secureConnect", "end", "finish", "timeout", "error", "close"];
const { CA_PEM: ca, CLIENT_KEY, CLIENT_PEM, CLOSED_PORT, STRANGER_PEM } = process.env;

const plain = ({ plainPort }, options) => net.connect({ host: "127.0.0.1", port: plainPort, ...options });
const secure = ({ tlsPort }, options) => tls.connect({ host: "127.0.0.1", port: tlsPort, servername: "localhost", ca, ...options });
const next = (socket, event) => new Promise((resolve) => socket.once(event, resolve));
const pick = (object, names) => Object.fromEntries(names.split(" ").map((name) => [name, object[name] ?? null]));

/** Resolves with a socket's events, once it has closed. */
function eventsOf(socket) {
  const seen = [];
  for (const name of EVENTS) socket.on(name, (value) => seen.push(`${name} ${value?.code ?? value ?? ""}`.trim()));
  return next(socket, "close").then(() => seen);
}

function codeOf(body) {
  try {
    return body();
  } catch (error) {
    return error.code;
  }
}

export async function halfClose(ports) {
  const socket = plain(ports);
  const events = eventsOf(socket);
  const before = pick(socket, "connecting pending readyState remoteAddress");

  let reply = "";
  socket.setEncoding("utf8").on("data", (part) => (reply += part));
  socket.write("cé");
  socket.end("ffee", "hex");
  return [before, await events, reply, pick(socket, "readyState destroyed bytesRead bytesWritten")];
}

export async function addresses(ports) {
  const socket = new net.Socket().setNoDelay(true).setKeepAlive(true, 1000).unref().ref();
  await new Promise((resolve) => socket.connect(String(ports.plainPort), "127.0.0.1", resolve));

  const seen = pick(socket, "connecting pending readyState remoteAddress remoteFamily remotePort localAddress");
  const isSamePort = socket.address().port === socket.localPort && socket.localPort > 0;
  socket.destroy();
  return [seen, isSamePort];
}

export async function writeAfterPeersEnd(ports) {
  const socket = plain(ports).resume();
  const events = eventsOf(socket);
  socket.write("g");

  await next(socket, "close");
  const error = await new Promise((resolve) => socket.write("late", resolve));
  return [await events, error.code];
}

export async function halfOpen(ports) {
  const socket = plain(ports, { allowHalfOpen: true }).resume();
  const events = eventsOf(socket);
  socket.write("g");

  await once(socket, "end");
  const error = await new Promise((resolve) => socket.write("more", resolve));
  const state = socket.readyState;
  socket.end();
  return [state, error ?? null, await events];
}

async function echoMuch(socket) {
  const sent = Buffer.alloc(3 << 20, "abcdefg");
  socket.write("e");
  const hasRoom = socket.write(sent);
  const echoed = buffer(socket);

  await once(socket, "drain");
  socket.end();
  return [hasRoom, (await echoed).equals(sent)];
}

export const largeWrite = (ports) => echoMuch(plain(ports));
export const largeWriteWithTls = (ports) => echoMuch(secure(ports));

export async function pausedReader(ports) {
  const socket = plain(ports);
  socket.write("f");
  await once(socket, "readable");

  // Meanwhile, a socket without back pressure would read on.
  for (let trip = 0; trip < 10; trip++) await text(plain(ports).end("c"));
  return [socket.bytesRead < 1 << 18, (await buffer(socket)).length];
}

export async function corkedWrites(ports) {
  const socket = plain(ports);
  await once(socket, "connect");

  const order = [];
  socket.cork();
  for (const part of ["e", Buffer.from("one"), "", Uint8Array.of(33)]) socket.write(part, () => order.push(part.length));
  socket.uncork();
  return [await text(socket.end()), order];
}

export async function refused() {
  const socket = net.connect(Number(CLOSED_PORT), "127.0.0.1");
  const events = eventsOf(socket);
  return [pick(await next(socket, "error"), "message code errno syscall address port"), await events];
}

export async function reset(ports) {
  const socket = plain(ports);
  const events = eventsOf(socket);
  socket.write("r");
  return [pick(await next(socket, "error"), "message code errno syscall"), await events];
}

export async function timeout(ports) {
  const socket = plain(ports);
  await once(socket, "connect");

  await new Promise((resolve) => socket.setTimeout(20, resolve));
  return [socket.destroyed, await text(socket.setTimeout(0).end("estill open"))];
}

export async function destroyedWhileConnecting(ports) {
  const socket = plain(ports);
  const events = eventsOf(socket);
  const written = new Promise((resolve) => socket.write("e", resolve));
  socket.destroy();
  return [await events, (await written).code];
}

export async function aborted(ports) {
  const controller = new AbortController();
  const socket = plain(ports, { signal: controller.signal });
  const events = eventsOf(socket);
  await once(socket, "ready");

  controller.abort();
  const early = secure(ports, { signal: controller.signal });
  return [(await next(early, "error")).code, await events];
}

export async function connectsAgain(ports) {
  const socket = new net.Socket();
  const replies = [];
  socket.on("data", (bytes) => replies.push(String(bytes)));

  for (const message of ["c1", "c12"]) {
    socket.connect(ports.plainPort, "127.0.0.1").end(message);
    await once(socket, "close");
  }
  return replies;
}

/** An instance may have only 32 connections at once. */
export async function manyInTurn(ports) {
  let total = 0;
  for (let count = 0; count < 100; count++) total += Number(await text(plain(ports).end("c.")));
  return total;
}

export async function contextOfEvents(ports) {
  const storage = new AsyncLocalStorage();
  const socket = storage.run("opener", () => plain(ports));

  return storage.run("user", async () => {
    const inListener = await new Promise((resolve) => socket.once("data", () => resolve(storage.getStore())).end("c"));
    return [inListener, storage.getStore()];
  });
}

export function badArguments() {
  const calls = [() => net.connect(70_000), () => net.connect({}), () => net.connect({ port: true }), () => new net.Socket().setTimeout(-1)];
  return calls.map(codeOf);
}

export async function session(ports) {
  const socket = secure(ports, { ALPNProtocols: ["first", "second"] });
  const events = eventsOf(socket);
  await once(socket, "secureConnect");

  const fields = "subject issuer subjectaltname ca pubkey valid_from valid_to fingerprint fingerprint256 fingerprint512 serialNumber raw";
  const certificate = pick(socket.getPeerCertificate(), fields);
  const seen = [pick(socket, "encrypted authorized authorizationError alpnProtocol servername"), socket.getProtocol()];
  socket.resume().end("c");
  return [certificate, seen, await events];
}

export async function upgrade(ports) {
  const socket = plain(ports);
  const closed = next(socket, "close");
  socket.write("s");
  await once(socket, "data");

  const secured = tls.connect({ socket, host: "localhost", ca: [Buffer.from(STRANGER_PEM), ca] });
  return [await text(secured.end("eover TLS")), await closed, secured.authorized];
}

export function upgradeWhileConnecting({ tlsPort }) {
  const socket = net.connect(tlsPort, "localhost");
  return text(tls.connect({ socket, secureContext: tls.createSecureContext({ ca }) }).end("eearly"));
}

export async function clientCertificate(ports) {
  return [await text(secure(ports, { cert: CLIENT_PEM, key: CLIENT_KEY }).end("w")), await text(secure(ports).end("w"))];
}

export async function wrongName(ports) {
  const errors = [];
  for (const servername of ["other.test", undefined]) {
    const error = await next(secure(ports, { servername }).end("e"), "error");
    errors.push(error.code);
  }
  return errors;
}

/** The server's certificate for this name has only a CN, and its authority may sign only for another domain. */
export async function constrainedAuthority(ports) {
  const socket = secure(ports, { servername: "outside.test", ca: process.env.CONSTRAINED_PEM });
  const outcome = await Promise.race(["secureConnect", "error"].map((event) => next(socket, event).then(() => event)));
  socket.destroy();
  return outcome;
}

export async function ownCheckOfName(ports) {
  const asked = [];
  const accept = (name, certificate) => void asked.push(name, certificate.subject.CN);
  const reply = await text(secure(ports, { servername: "other.test", checkServerIdentity: accept }).end("eaccepted"));

  const error = await next(secure(ports, { checkServerIdentity: () => new Error("not pinned") }), "error");
  return [asked, reply, error.message];
}

export async function untrusted(ports) {
  const outcomes = [];
  // Neither a check of the name nor an undefined option may replace the check of the chain.
  for (const options of [{ ca: STRANGER_PEM }, { ca: undefined, rejectUnauthorized: undefined }, { ca: STRANGER_PEM, checkServerIdentity() {} }]) {
    const socket = secure(ports, options);
    const events = await eventsOf(socket);
    outcomes.push([events.map((event) => event.split(" ")[0]), socket.authorized]);
  }
  return outcomes;
}

export async function unverified(ports) {
  const socket = secure(ports, { ca: undefined, servername: "other.test", rejectUnauthorized: false });
  return [await text(socket.end("eanyway")), socket.authorized];
}

export function patternsOfNames() {
  const hosts = ["a.b.test", "A.B.test.", "b.test", "x.a.b.test", "ab.b.test", "xn--a.b.test", "10.0.0.1", "::1", ""];
  const altNames = [
    ...["DNS:*.b.test", "DNS:*.test", "DNS:a*.b.test", "DNS:a*b.b.test", "DNS:a.*.test", "DNS:**.b.test", "DNS:xn--*.b.test"],
    ...["DNS:A.b.test.", "DNS:10.0.0.1", "IP Address:10.0.0.1", "URI:a.b.test", 'DNS:"x\\u002c DNS:a.b.test"', "DNS:c.test, DNS:b.test", undefined],
  ];
  const check = (host, subjectaltname) => tls.checkServerIdentity(host, { subject: { CN: "b.test" }, subjectaltname })?.reason ?? "matches";
  return altNames.map((subjectaltname) => hosts.map((host) => check(host, subjectaltname)));
}
