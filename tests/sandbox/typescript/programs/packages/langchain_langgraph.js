import { Annotation, END, MemorySaver, START, StateGraph } from "@langchain/langgraph";

import { collect } from "../observe.js";

export function job({ see }) {
  const graph = new StateGraph(Annotation.Root({ count: Annotation() }))
    .addNode("double", ({ count }) => ({ count: count * 2 }))
    .addEdge(START, "double")
    .addConditionalEdges("double", ({ count }) => (count > 9 ? END : "double"))
    .compile({ checkpointer: new MemorySaver() });
  const thread = { configurable: { thread_id: "one" } };

  see(() => graph.invoke({ count: 1 }, thread));
  see(async () => collect(await graph.stream({ count: 3 }, thread)));
  see(async () => (await graph.getState(thread)).values);
}
