/** Finds the cluster as the CLI does: in options, then variables, then the context file. */

import { existsSync, readFileSync } from "node:fs";
import { homedir } from "node:os";
import { join, parse } from "node:path";

import { timeLimit } from "./checks.js";
import { QuorateError } from "./errors.js";
import type { ClientOptions } from "./options.js";
import { describe } from "./problems.js";

export interface Config {
  urls: string[];
  token?: string;
  ca?: string;
  namespace: string;
  timeoutMs: number;
}

interface Context {
  name?: string;
  urls?: string[];
  learned?: string[];
  token?: string;
  ca?: string;
}

export function resolve(options: ClientOptions): Config {
  const env = process.env;
  const url = options.url || env.QUORATE_URL || "";
  const given = (typeof url === "string" ? url.split(",") : url).filter((one) => one.trim());
  let token = options.token || env.QUORATE_TOKEN;
  let ca = readCa(options.caCert || env.QUORATE_CA_CERT);

  let context: Context = {};
  try {
    context = readContext();
  } catch (error) {
    if (given.length === 0) throw invalid(`cannot read the context file: ${describe(error)}`);
  }
  const known = [...(context.urls ?? []), ...(context.learned ?? [])].map((one) =>
    normalize(one, context.ca),
  );
  const urls = given.length > 0 ? given.map((one) => normalize(one, ca)) : known;
  if (urls.length === 0) {
    throw invalid("no cluster configured: pass a URL, set QUORATE_URL or start `quorate dev`");
  }
  // A context's token goes only to that context's addresses.
  if (urls.every((one) => known.includes(one))) {
    token ||= context.token;
    ca ||= context.ca;
  }
  const namespace = options.namespace || env.QUORATE_NAMESPACE || "default";
  const timeoutMs = timeLimit("timeoutMs", options.timeoutMs) ?? 30_000;
  // A token is often copied along with the scheme of its header.
  return { urls, token: token?.trim().replace(/^Bearer\s+/i, ""), ca, namespace, timeoutMs };
}

function invalid(message: string): QuorateError {
  return new QuorateError(message, "config");
}

function readCa(path: string | undefined): string | undefined {
  if (!path) return undefined;
  let pem;
  try {
    pem = readFileSync(path, "utf8");
  } catch (error) {
    throw invalid(`cannot read the CA certificate: ${describe(error)}`);
  }
  if (pem.includes("-----BEGIN CERTIFICATE-----")) return pem;
  throw invalid("the CA certificate is not valid PEM; pass the `ca.pem` from a node's directory");
}

export function normalize(given: string, ca: string | undefined): string {
  const text = given.includes("://") ? given : `${ca ? "https" : "http"}://${given.trim()}`;
  try {
    const url = new URL(text);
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
  const read = (file: string) => JSON.parse(readFileSync(file, "utf8")) as Context;
  const context = read(path);
  const { dir, name } = parse(path);
  return context.name ? read(join(dir, `${name}.d`, `${context.name}.json`)) : context;
}
