// Learns from the node that the current work has ended, or that the node is stopping.

import { ask } from "./sandbox.js";

// Most work ends sooner, and so does not pay for the request.
const DELAY_MS = 50;
const RETRY_MS = 1_000;

/** Calls `onNotice` with `drain` or `cancel`, until the returned function is called. */
export function watchNotices(onNotice) {
  let timer = setTimeout(listen, DELAY_MS, "notice");
  let request;
  let isOver = false;

  async function listen(path) {
    let notice;
    try {
      request = ask("GET", path);
      notice = await request.text;
    } catch (error) {
      if (isOver) return;
      console.warn(`quorate: cannot watch for a cancel yet: ${error}`);
      timer = setTimeout(listen, RETRY_MS, path);
      return;
    }

    if (isOver) return;
    onNotice(notice);
    if (notice === "drain") await listen("notice?after=drain");
  }

  return () => {
    isOver = true;
    clearTimeout(timer);
    request?.close();
  };
}
