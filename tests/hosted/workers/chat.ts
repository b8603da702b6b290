// A chat whose answers need approval. The tests make incompatible versions by replacing VERSION.

import OpenAI from "openai";
import { Worker } from "quorate";
import { z } from "zod";

const VERSION = "first";

const Message = z.object({ text: z.string(), mood: z.emoji().optional() });
const openai = new OpenAI({ baseURL: process.env.MODEL_URL, apiKey: process.env.API_KEY, maxRetries: 0 });

const worker = new Worker({ concurrency: 2 });

worker.session("chat", async (job, { text }) => {
  // The step's name is in the journal, so another version could not replay the turn.
  const answer = (stage: string, content: string) => job.step(`${stage}-${VERSION}`, async (signal) => {
    const request = { model: "mock", messages: [{ role: "user" as const, content }], stream: true as const };
    let whole = "";
    for await (const chunk of await openai.chat.completions.create(request, { signal })) {
      const token = chunk.choices[0]?.delta.content ?? "";
      job.emit(token);
      whole += token;
    }
    return whole;
  }, { interruptible: true });

  const draft = await answer("draft", text);
  job.emit("approve?");
  const approval = await job.waitForSignal("approval");
  const closing = await answer("closing", `${text} ${approval.text}`);

  job.state.append("history", text);
  return { version: VERSION, draft, closing };
}, { schema: Message });

await worker.run();
