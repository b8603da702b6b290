import { GoogleGenAI } from "@google/genai";

import { collect } from "../observe.js";

export function job({ see, url, key }) {
  const { models } = new GoogleGenAI({ apiKey: key, httpOptions: { baseUrl: `${url}/gemini` } });
  const request = { model: "mock", contents: "grüß dich" };

  see(async () => (await models.generateContent(request)).text);
  see(async () =>
    (await collect(await models.generateContentStream(request))).map((it) => it.text),
  );
}
