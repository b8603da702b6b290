/** Gives a session's handler its message. */

import type { Job } from "../job.js";
import { inputError } from "../permanence.js";
import { type Schema, validated } from "../schema.js";
import type { EmittingJob, SessionJob } from "./api.js";

export function turnHandler<Message>(
  handler: (job: SessionJob, message: Message) => unknown,
  schema?: Schema<Message>,
): (job: EmittingJob) => unknown {
  return (job) => {
    if (job.session === undefined) {
      throw inputError(
        `"${job.capability}" serves only the turns of sessions; ` +
          "use `client.session(capability, name).send`",
      );
    }

    const value = decode(job);
    const message = schema ? validated(schema, value, "the message", inputError) : value;
    return handler(job as SessionJob, message as Message);
  };
}

function decode(job: Job): unknown {
  try {
    if (job.contentType.startsWith("text/")) return job.text;
    if (/[/+]json\b/.test(job.contentType)) return job.json();
  } catch (cause) {
    throw inputError(`the message is not ${job.contentType}: ${(cause as Error).message}`);
  }

  // A sender that uses HTTP or the CLI need not name a type.
  if (job.data.byteLength === 0) return undefined;
  for (const read of [() => job.json(), () => job.text]) {
    try {
      return read();
    } catch {
      // The next form accepts more.
    }
  }
  return job.data;
}
