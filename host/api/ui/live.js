// A part of a page that follows a stream, and redraws itself between the page's refreshes.

import { h, update } from "./dom.js";

const REDRAW_MS = 50;

export class LiveRegion {
  #name;
  #signal;
  #render;
  /** Ends the open stream, if there is one. */
  #controller = null;
  #isRedrawDue = false;

  /** `name` is unique on the page, and `render` returns the region's contents. */
  constructor({ signal }, name, render) {
    this.#name = name;
    this.#signal = signal;
    this.#render = render;

    signal.addEventListener("abort", () => this.stop());
    // A browser has six HTTP/1.1 connections per host, which hidden tabs must not use up.
    document.addEventListener("visibilitychange", () => document.hidden && this.stop(), { signal });
  }

  /** Runs `read` with an abort signal, unless it runs. So a refresh reopens a stream that broke. */
  async follow(read) {
    if (this.#controller || this.#signal.aborted || document.hidden) return;

    this.#controller = new AbortController();
    try {
      await read(this.#controller.signal);
    } catch {
      // The page's other requests report an unreachable node.
    }
    this.stop();
    this.#controller = null;
  }

  stop() {
    this.#controller?.abort();
  }

  /** Schedules one redraw for a burst of changes. */
  changed() {
    if (this.#isRedrawDue) return;

    this.#isRedrawDue = true;
    setTimeout(() => {
      this.#isRedrawDue = false;
      const element = document.querySelector(`.live[data-key=${this.#name}]`);
      if (element && !this.#signal.aborted) update(element, this.#render());
    }, REDRAW_MS);
  }

  element() {
    return h("div.live", { "data-key": this.#name }, this.#render());
  }
}

/** A scrolling box that stays at its end as it grows, until the user scrolls back. */
export const tail = (label, ...children) =>
  h("div.tail", { role: "log", tabindex: 0, "aria-label": label }, h("div", null, children));
