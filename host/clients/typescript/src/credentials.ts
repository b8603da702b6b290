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
    this.#reread();
    if (this.#value !== used) {
      error.awaitsCredentials = true;
      return;
    }
    if (!this.file) return;

    const { message } = error;
    error.message = `${message} (using ${this.file})`;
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

  #reread(): void {
    this.#readAt = performance.now();
    try {
      this.#value = this.read?.() ?? this.#value;
    } catch {
      // A file that is being replaced may be missing, empty or incomplete.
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

/** Decodes UTF-8, or UTF-16 with a byte order mark, which Windows PowerShell writes. */
function decode(data: Buffer): string {
  if (data[0] === 0xfe && data[1] === 0xff) data.swap16();
  const isUtf16 = data[0] === 0xff && data[1] === 0xfe;
  return new TextDecoder(isUtf16 ? "utf-16le" : "utf-8").decode(data);
}
