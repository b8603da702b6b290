// Encodes a cached page: its ETag on the first line, then its body.

// Components have only the core language, without TextDecoder or TextEncoder.
export const decode = (bytes) => {
  let text = "";
  // Convert in chunks, because a call cannot take a million arguments.
  for (let at = 0; at < bytes.length; at += 8192)
    text += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return decodeURIComponent(escape(text));
};
export const encode = (text) =>
  Uint8Array.from(unescape(encodeURIComponent(text)), (c) => c.charCodeAt(0));

// Size limit of a stored value.
const VALUE_BYTES_MAX = 65536;

export const header = (headers, name) => headers.find(([known]) => known === name)?.[1];

// Pages without an ETag, or too large for a value, are not cached.
export const kept = (tag, body) => {
  if (!tag) return undefined;
  const head = encode(`${tag}\n`);
  if (head.length + body.length > VALUE_BYTES_MAX) return undefined;
  const value = new Uint8Array(head.length + body.length);
  value.set(head);
  value.set(body, head.length);
  return value;
};

export const recall = (entry) => {
  if (!entry) return undefined;
  const end = entry.value.indexOf(10);
  return { tag: decode(entry.value.subarray(0, end)), body: entry.value.subarray(end + 1) };
};
