// Fetches a page and caches it by ETag, so an unchanged page is not downloaded again.

import http from "quorate:host/http@0.1.0";
import keys from "quorate:host/keys@0.1.0";

import { decode, header, kept, recall } from "./page.js";

const WITHIN_MS = 10_000;

export const working = {
  describe: () => ({ name: "fetch", capabilities: ["fetch"] }),

  // Takes a URL and returns the page.
  handle({ input }) {
    if (input.tag !== "inline") throw { tag: "invalid", val: "send the URL inline" };
    const url = decode(input.val).trim();
    const key = `page/${encodeURIComponent(url)}`.slice(0, 500);
    const known = recall(keys.get(key));
    const headers = known ? [["if-none-match", known.tag]] : [];
    const request = { method: "GET", url, headers, body: new Uint8Array(), withinMs: WITHIN_MS };
    const response = http.send(request);
    if (known && response.status === 304) return { tag: "inline", val: known.body };
    if (response.status !== 200) throw { tag: "invalid", val: `${url} answers ${response.status}` };
    const value = kept(header(response.headers, "etag"), response.body);
    if (value) keys.put(key, value, { tag: "anything" });
    return { tag: "inline", val: response.body };
  },
};
