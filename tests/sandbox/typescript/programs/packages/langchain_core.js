import { JsonOutputParser } from "@langchain/core/output_parsers";
import { ChatPromptTemplate } from "@langchain/core/prompts";
import { tool } from "@langchain/core/tools";
import { FakeListChatModel } from "@langchain/core/utils/testing";
import * as z from "zod";

import { collect } from "../observe.js";

export function job({ see, fails }) {
  const prompt = ChatPromptTemplate.fromMessages([["user", "{question}"]]);
  const model = new FakeListChatModel({ responses: ['{"city": "Paris"}'] });
  const chain = prompt.pipe(model).pipe(new JsonOutputParser());
  const schema = z.object({ city: z.string() });
  const weather = tool(({ city }) => `sunny in ${city}`, { name: "weather", schema });

  see(() => chain.pipe(weather).invoke({ question: "Where?" }));
  see(async () => collect(await chain.stream({ question: "Where?" })));
  fails(() => weather.invoke({ city: 3 }));
}
