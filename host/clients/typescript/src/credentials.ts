/** The token and the CA certificates, which are read again so that a program outlives them. */

import { readFileSync, statSync } from "node:fs";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";

import { QuorateError } from "./errors.js";
import { describe } from "./problems.js";
import { emitWarning } from "./warnings.js";

// The time for which a file's content is used without reading the file again.
const FRESH_MS = 1_000;
// The time for which a refused client waits for a new file. Kubernetes takes up to 90 s to update one.
const GRACE_MS = 120_000;

type Kind = "token" | "ca";

/** A credential as plain data, so that another thread can make a copy. */
export interface Source {
  kind: Kind;
  value?: string;
  /** The file that has only this value. It is also read ahead of a refusal, and waited for. */
  file?: string;
  /** The named context that has the value, which is read after a refusal. */
  context?: { file: string; urls?: string[] };
}

/** The fields of a context's file that a rotation updates. */
interface Saved {
  urls?: string[];
  token?: string;
  ca?: string;
}

/** A value and its source. */
export class Credential {
  #value?: string;
  #readAt = performance.now();
  #wasAccepted = false;
  #refusedSince?: number;

  constructor(private readonly source: Source) {
    this.#value = source.value;
  }

  static fromFile(kind: Kind, path: string): Credential {
    try {
      // Links stay unresolved, because a mounted secret is replaced by swapping one.
      const file = typeof path === "string" ? resolve(path) : path;
      // A pipe can be read only once.
      const isPipe = !statSync(file).isFile();
      return new Credential({ kind, value: readFile(kind, file), file: isPipe ? undefined : file });
    } catch (error) {
      const what = kind === "ca" ? "CA certificate" : "token";
      throw new QuorateError(`cannot read the ${what} in ${path}: ${describe(error)}`, "config");
    }
  }

  static fromContext(kind: Kind, saved: Saved, file: string | undefined): Credential {
    const context = file === undefined ? undefined : { file, urls: saved.urls };
    return new Credential({ kind, value: valueIn(saved, kind), context });
  }

  toSource(): Source {
    const { file } = this.source;
    // A path may have been given as a `URL`, which cannot cross to another thread.
    const path = file && typeof file !== "string" ? fileURLToPath(file) : file;
    return { ...this.source, value: this.#value, file: path };
  }

  current(reread = false): string | undefined {
    const isDue = reread || performance.now() - this.#readAt >= FRESH_MS;
    if (this.source.file && isDue) this.#reread();
    return this.#value;
  }

  onAccepted(): void {
    this.#wasAccepted = true;
    this.#refusedSince = undefined;
  }

  /** Makes the error transient if another value has arrived, or may arrive soon. */
  onRefused(used: string | undefined, error: QuorateError): void {
    const unreadable = this.#reread();
    if (this.#value !== used) {
      error.awaitsCredentials = true;
      return;
    }
    const { file } = this.source;
    if (!file) return;

    const { message } = error;
    const source = unreadable ? `cannot read ${file}: ${unreadable}` : `using ${file}`;
    error.message = `${message} (${source})`;
    // Node.js prints an uncaught error's stack, which has its own copy of the message.
    if (!error.stack?.includes(error.message)) {
      error.stack = error.stack?.replace(message, () => error.message);
    }
    if (!this.#wasAccepted) return;

    if (this.#refusedSince === undefined) {
      this.#refusedSince = performance.now();
      emitWarning(`waiting up to ${GRACE_MS / 1_000} s for a new file: ${error.message}`);
    }
    error.awaitsCredentials = performance.now() - this.#refusedSince < GRACE_MS;
  }

  /** Keeps the value if its source is unreadable, and returns the cause. */
  #reread(): string | undefined {
    this.#readAt = performance.now();
    try {
      this.#value = read(this.source) ?? this.#value;
      return undefined;
    } catch (error) {
      // A file that is being replaced may be missing, empty or incomplete.
      return describe(error);
    }
  }
}

function read({ kind, file, context }: Source): string | undefined {
  if (file) return readFile(kind, file);
  if (!context) return undefined;

  const latest = JSON.parse(readFileSync(context.file, "utf8")) as Saved;
  // The name may have been given to another cluster.
  const isSame = context.urls?.every((url) => latest.urls?.includes(url));
  return isSame ? valueIn(latest, kind) : undefined;
}

function readFile(kind: Kind, file: string): string {
  const text = decode(readFileSync(file));
  return kind === "ca" ? parseCa(text) : parseTokenFile(text);
}

function valueIn({ token, ca }: Saved, kind: Kind): string | undefined {
  return kind === "ca" ? ca : token && parseToken(token);
}

/** Accepts a token that was copied along with its header's scheme. */
export function parseToken(text: string): string {
  return text.trim().replace(/^Bearer\s+/i, "");
}

function parseTokenFile(text: string): string {
  const token = parseToken(text);
  if (!token) throw new Error("the file is empty");
  if (/[^ -~]/.test(token)) throw new Error("the token is not one line of printable ASCII");
  return token;
}

function parseCa(pem: string): string {
  if (/-----BEGIN CERTIFICATE-----[^]*-----END CERTIFICATE-----/.test(pem)) return pem;
  throw new Error("the CA certificate is not valid PEM; pass the `ca.pem` from a node's directory");
}

function decode(data: Buffer): string {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(data);
  } catch {
    throw new Error("the file is not UTF-8; save it in that encoding");
  }
}
