/** The token and the CA certificates, which are read again so that a program outlives them. */

import { readFileSync, statSync } from "node:fs";
import { resolve } from "node:path";

import { QuorateError } from "./errors.js";
import { describe } from "./problems.js";
import { emitWarning } from "./warnings.js";

// The time for which a file's content is used without reading the file again.
const FRESH_MS = 1_000;
// The time for which a refused client waits for a new file. Kubernetes takes up to 90 s to update one.
const GRACE_MS = 120_000;

/** A value and its source. */
export class Credential {
  #value?: string;
  #readAt = performance.now();
  #wasAccepted = false;
  #refusedSince?: number;

  /** `read` is called after a refusal. A `file` is also read ahead of one, and waited for. */
  constructor(
    value?: string,
    private readonly read?: () => string | undefined,
    private readonly file?: string,
  ) {
    this.#value = value;
  }

  static fromFile(what: string, path: string, parse: (text: string) => string): Credential {
    try {
      // Links stay unresolved, because a mounted secret is replaced by swapping one.
      const file = typeof path === "string" ? resolve(path) : path;
      const read = () => parse(decode(readFileSync(file)));
      // A pipe can be read only once.
      return statSync(file).isFile() ? new Credential(read(), read, file) : new Credential(read());
    } catch (error) {
      throw new QuorateError(`cannot read the ${what} in ${path}: ${describe(error)}`, "config");
    }
  }

  current(reread = false): string | undefined {
    if (this.file && (reread || performance.now() - this.#readAt >= FRESH_MS)) this.#reread();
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
    if (!this.file) return;

    const { message } = error;
    const source = unreadable ? `cannot read ${this.file}: ${unreadable}` : `using ${this.file}`;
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
      this.#value = this.read?.() ?? this.#value;
      return undefined;
    } catch (error) {
      // A file that is being replaced may be missing, empty or incomplete.
      return describe(error);
    }
  }
}

/** Accepts a token that was copied along with its header's scheme. */
export function parseToken(text: string): string {
  return text.trim().replace(/^Bearer\s+/i, "");
}

export function parseTokenFile(text: string): string {
  const token = parseToken(text);
  if (!token) throw new Error("the file is empty");
  if (/[^ -~]/.test(token)) throw new Error("the token is not one line of printable ASCII");
  return token;
}

export function parseCa(pem: string): string {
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
