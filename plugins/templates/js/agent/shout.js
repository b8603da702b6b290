// UTF-8 in, UTF-8 out.
export const shout = (bytes) => new TextEncoder().encode(new TextDecoder().decode(bytes).toUpperCase());
