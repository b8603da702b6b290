// UTF-8 in, UTF-8 out.
export function shout(bytes: Uint8Array): Uint8Array {
  return new TextEncoder().encode(new TextDecoder().decode(bytes).toUpperCase());
}
