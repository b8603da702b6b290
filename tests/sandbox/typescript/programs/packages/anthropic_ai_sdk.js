import Anthropic from "@anthropic-ai/sdk";

export function job({ see, fails, url, key }) {
  const client = new Anthropic({ baseURL: `${url}/anthropic`, apiKey: key });
  const request = {
    model: "mock",
    max_tokens: 9,
    messages: [{ role: "user", content: "grüß dich" }],
  };

  see(() => client.messages.create(request));
  see(async () => {
    const tokens = [];
    const stream = client.messages.stream(request).on("text", (text) => tokens.push(text));
    return [await stream.finalText(), tokens];
  });
  fails(() => client.withOptions({ apiKey: "wrong" }).messages.create(request));
}
