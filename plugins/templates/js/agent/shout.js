// Components have only the core language, without TextDecoder or TextEncoder.
const decode = (bytes) => {
  let text = "";
  // Convert in chunks, because a call cannot take a million arguments.
  for (let at = 0; at < bytes.length; at += 8192)
    text += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return decodeURIComponent(escape(text));
};
const encode = (text) => Uint8Array.from(unescape(encodeURIComponent(text)), (c) => c.charCodeAt(0));

// UTF-8 in, UTF-8 out.
export const shout = (bytes) => encode(decode(bytes).toUpperCase());
