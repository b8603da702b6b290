import { Client } from "@modelcontextprotocol/sdk/client/index.js";
import { StreamableHTTPClientTransport } from "@modelcontextprotocol/sdk/client/streamableHttp.js";

export function job({ see, url, key }) {
  const client = new Client({ name: "checker", version: "1" });
  const requestInit = { headers: { authorization: `Bearer ${key}` } };

  see(() =>
    client.connect(new StreamableHTTPClientTransport(new URL(`${url}/mcp`), { requestInit })),
  );
  see(() => client.listTools());
  see(() => client.callTool({ name: "add", arguments: { a: 2, b: 3 } }));
  see(() => client.close());
}
