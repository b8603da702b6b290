import { createRequire } from "node:module";

// .ci/setup installs the linters under target/.
const require = createRequire(new URL("../target/linters/", import.meta.url));

export default [
  { ignores: ["**/target/"] },
  require("@eslint/js").configs.recommended,
  // The templates spell out every parameter of the WIT functions that they implement.
  { rules: { "no-unused-vars": ["error", { args: "none" }] } },
  { languageOptions: { globals: { TextDecoder: "readonly", TextEncoder: "readonly" } } },
];
