import path from "node:path";

import { toUnicode } from "unenv/node/punycode";

import { withCode } from "../../guest/errors.js";

export { format, parse, resolve, resolveObject, Url, urlToHttpOptions } from "unenv/node/url";
export const { URL, URLSearchParams } = globalThis;

export const domainToASCII = (domain) => URL.parse(`ws://${domain}`)?.hostname ?? "";
export const domainToUnicode = (domain) => toUnicode(domainToASCII(domain));

export function fileURLToPath(given) {
  const url = new URL(given);
  if (url.protocol !== "file:") throw withCode("ERR_INVALID_URL_SCHEME", new TypeError("The URL must be of scheme file"));
  if (url.hostname) throw withCode("ERR_INVALID_FILE_URL_HOST", new TypeError('File URL host must be "localhost" or empty on linux'));
  if (/%2f/i.test(url.pathname)) throw withCode("ERR_INVALID_FILE_URL_PATH", new TypeError("File URL path must not include encoded / characters"));
  return decodeURIComponent(url.pathname);
}

export function pathToFileURL(file) {
  const absolute = path.resolve(file).replace(/(?<=[^/])$/, file.endsWith("/") ? "/" : "");
  return new URL(`file://${absolute.replace(/[%\\\n\r\t?# [\]^|]/g, encodeURIComponent).replaceAll("~", "%7E")}`);
}
