import { createOpenAI } from "@ai-sdk/openai";
import { generateText, stepCountIs, streamText, tool } from "ai";
import * as z from "zod";

import { collect } from "../observe.js";

export function job({ see, url }) {
  const weather = tool({
    inputSchema: z.object({ city: z.string() }),
    execute: ({ city }) => `sunny in ${city}`,
  });
  const model = createOpenAI({ baseURL: `${url}/openai` }).chat("mock");
  const request = {
    model,
    prompt: "What is the weather?",
    tools: { weather },
    stopWhen: stepCountIs(3),
  };

  see(async () => {
    const result = await generateText(request);
    return [result.text, result.steps.map((it) => it.finishReason)];
  });
  see(() => collect(streamText(request).textStream));
}
