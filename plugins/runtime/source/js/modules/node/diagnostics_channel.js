// Packages publish to channels whether or not anything listens.

import { refusal } from "../../guest/errors.js";

const TRACE_EVENTS = ["start", "end", "asyncStart", "asyncEnd", "error"];

const channels = new Map();

export class Channel {
  #subscribers = [];

  constructor(name) {
    this.name = name;
  }

  get hasSubscribers() {
    return this.#subscribers.length > 0;
  }

  subscribe(subscriber) {
    this.#subscribers = [...this.#subscribers, subscriber];
  }

  unsubscribe(subscriber) {
    const at = this.#subscribers.indexOf(subscriber);
    if (at >= 0) this.#subscribers = this.#subscribers.toSpliced(at, 1);
    return at >= 0;
  }

  publish(message) {
    for (const subscriber of this.#subscribers) subscriber(message, this.name);
  }

  bindStore() {
    throw refusal("bindStore of node:diagnostics_channel");
  }

  runStores(message, body, self, ...args) {
    this.publish(message);
    return body.apply(self, args);
  }
}

export function channel(name) {
  if (!channels.has(name)) channels.set(name, new Channel(name));
  return channels.get(name);
}

export const hasSubscribers = (name) => channel(name).hasSubscribers;
export const subscribe = (name, subscriber) => channel(name).subscribe(subscriber);
export const unsubscribe = (name, subscriber) => channel(name).unsubscribe(subscriber);

export function tracingChannel(name) {
  const parts = Object.fromEntries(TRACE_EVENTS.map((event) => [event, name[event] ?? channel(`tracing:${name}:${event}`)]));
  const isHeard = () => TRACE_EVENTS.some((event) => parts[event].hasSubscribers);

  function refuse() {
    throw refusal("subscribers of a tracing channel");
  }
  const trace = (body, context, self, ...args) => (isHeard() ? refuse() : body.apply(self, args));

  return {
    ...parts,
    get hasSubscribers() {
      return isHeard();
    },
    subscribe: refuse,
    traceSync: trace,
    tracePromise: trace,
    traceCallback: (body, position, ...rest) => trace(body, ...rest),
  };
}
