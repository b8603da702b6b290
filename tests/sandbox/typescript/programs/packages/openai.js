import OpenAI from "openai";

import { collect } from "../observe.js";

export function job({ see, fails, url }) {
  // The client takes its key from the environment.
  const client = new OpenAI({ baseURL: `${url}/openai` });
  const request = { model: "mock", messages: [{ role: "user", content: "grüß dich" }] };

  see(() => client.chat.completions.create(request));
  see(async () => collect(await client.chat.completions.create({ ...request, stream: true })));
  fails(() => client.withOptions({ apiKey: "wrong" }).chat.completions.create(request));
}
