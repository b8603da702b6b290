/** The JSON form of the SDK's messages and responses, whose files may be bytes or URLs. */

/** Returns a copy with bytes as base64, which the SDK accepts in their place. */
export function toJsonForm<T>(value: T): T {
  const json = JSON.stringify(value, function (this: Record<string, unknown>, key, converted) {
    // `converted` is what a `Buffer`'s `toJSON` has returned.
    const original = this[key];
    if (original instanceof ArrayBuffer) return Buffer.from(original).toString("base64");
    if (original instanceof Uint8Array) return Buffer.from(original).toString("base64");
    return converted as unknown;
  });
  return JSON.parse(json) as T;
}

/** Restores the URL of a file in place. */
export function restoreFile(part: { type: string; data?: unknown }): void {
  const data = part.data as { type?: string; url: string | URL } | undefined;
  if (part.type.endsWith("file") && data?.type === "url") data.url = new URL(data.url);
}
