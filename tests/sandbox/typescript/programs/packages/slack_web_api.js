import { WebClient } from "@slack/web-api";

export function job({ see, fails, url, key }) {
  const { chat } = new WebClient(key, {
    slackApiUrl: `${url}/slack/`,
    retryConfig: { retries: 0 },
  });

  see(() => chat.postMessage({ channel: "general", text: "grüß dich" }));
  fails(() => chat.postMessage({ channel: "missing", text: "hello" }));
}
