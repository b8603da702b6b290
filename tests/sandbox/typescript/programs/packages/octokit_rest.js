import { Octokit } from "@octokit/rest";

export function job({ see, fails, url, key }) {
  const issues = (auth) => new Octokit({ auth, baseUrl: `${url}/github` }).rest.issues;
  const issue = { owner: "ann", repo: "shop", title: "grüß dich", labels: ["bug"] };

  see(async () => (await issues(key).create(issue)).data);
  fails(() => issues("wrong").create(issue));
}
