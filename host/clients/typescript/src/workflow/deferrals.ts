/** The reasons for which the library itself ends an attempt and has its task run again later. */

import { RetryLater } from "../job.js";

/** No reachable server has a blob that the task needs. */
export class BlobUnavailable extends RetryLater {}

/** A node has refused a write with 429 or 507. The `reason` is the node's. */
export class NoSpace extends RetryLater {}

/** Gives a task back without a delay, which counts against none of its limits. */
export class HandedOver extends RetryLater {
  constructor() {
    super(0, "the worker is draining");
  }
}
