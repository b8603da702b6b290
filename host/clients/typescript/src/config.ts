/** Finds the cluster as the CLI does: in options, then variables, then the context file. */

import { existsSync, readFileSync } from "node:fs";
import { homedir } from "node:os";
import { join, parse, resolve as absolute } from "node:path";

import { timeLimit } from "./checks.js";
import { Credential, parseToken, type Source } from "./credentials.js";
import { QuorateError } from "./errors.js";
import type { ClientOptions } from "./options.js";
import { describe } from "./problems.js";

export interface Config {
  urls: string[];
  token: Credential;
  ca: Credential;
  namespace: string;
  timeoutMs: number;
}

/** A `Config` as plain data, for another thread. */
export type PortableConfig = Omit<Config, "token" | "ca"> & { token: Source; ca: Source };

interface Context {
  name?: string;
  urls?: string[];
  learned?: string[];
  token?: string;
  ca?: string;
  /** The file of a named context, which a rotation updates. */
  file?: string;
}

export function resolve(options: ClientOptions): Config {
  const env = process.env;
  const url = options.url || env.QUORATE_URL || "";
  const given = (typeof url === "string" ? url.split(",") : url).filter((one) => one.trim());
  let token =
    givenToken(options.token, options.tokenFile) ??
    givenToken(env.QUORATE_TOKEN, env.QUORATE_TOKEN_FILE);
  const caFile = options.caCert || env.QUORATE_CA_CERT;
  let ca = caFile ? Credential.fromFile("ca", caFile) : undefined;

  let context: Context = {};
  try {
    context = readContext();
  } catch (error) {
    if (given.length === 0) throw invalid(`cannot read the context file: ${describe(error)}`);
  }
  const known = [...(context.urls ?? []), ...(context.learned ?? [])].map((one) =>
    normalize(one, context.ca),
  );
  const urls = given.length > 0 ? given.map((one) => normalize(one, ca?.current())) : known;
  if (urls.length === 0) {
    throw invalid("no cluster configured: pass a URL, set QUORATE_URL or start `quorate dev`");
  }
  // A context's token goes only to that context's addresses.
  const own = urls.every((one) => known.includes(one)) ? context : {};
  token ??= Credential.fromContext("token", own, own.file);
  ca ??= Credential.fromContext("ca", own, own.file);

  const namespace = options.namespace || env.QUORATE_NAMESPACE || "default";
  const timeoutMs = timeLimit("timeoutMs", options.timeoutMs) ?? 30_000;
  return { urls, token, ca, namespace, timeoutMs };
}

export function toPortable(config: Config): PortableConfig {
  return { ...config, token: config.token.toSource(), ca: config.ca.toSource() };
}

export function fromPortable(config: PortableConfig): Config {
  return { ...config, token: new Credential(config.token), ca: new Credential(config.ca) };
}

function invalid(message: string): QuorateError {
  return new QuorateError(message, "config");
}

function givenToken(token: string | undefined, file: string | undefined): Credential | undefined {
  if (token) return new Credential({ kind: "token", value: parseToken(token) });
  return file ? Credential.fromFile("token", file) : undefined;
}

// Matches a host as `URL` spells it.
const LOOPBACK = /^(localhost|127(\.\d+){3}|\[::1\]|\[::ffff:7f\w\w:\w+\])$/;

function withScheme(address: string, ca: string | undefined): string {
  const plain = `http://${address}`;
  return !ca && LOOPBACK.test(new URL(plain).hostname) ? plain : `https://${address}`;
}

/** A URL without a scheme is HTTPS, except on loopback without a CA. */
export function normalize(given: string, ca: string | undefined): string {
  try {
    const url = new URL(given.includes("://") ? given : withScheme(given.trim(), ca));
    if (/^https?:$/.test(url.protocol)) return url.origin + url.pathname.replace(/\/+$/, "");
  } catch {
    // Reported below.
  }
  throw invalid(`invalid node URL "${given}"; write it like https://node-1:7400`);
}

function readContext(): Context {
  const state = process.env.XDG_STATE_HOME || join(homedir(), ".local/state");
  const path = process.env.QUORATE_CONTEXT || join(state, "quorate/context.json");
  if (!existsSync(path)) return {};
  const context = readJson(path);
  if (!context.name) return context;

  const { dir, name } = parse(path);
  const file = absolute(dir, `${name}.d`, `${context.name}.json`);
  return { ...readJson(file), file };
}

function readJson(file: string): Context {
  return JSON.parse(readFileSync(file, "utf8")) as Context;
}
