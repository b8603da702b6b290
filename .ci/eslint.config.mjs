import { createRequire } from "node:module";

// .ci/setup installs the linters under target/.
const require = createRequire(new URL("../target/linters/", import.meta.url));

export default [
  { ignores: ["**/target/", "**/dist/"] },
  require("@eslint/js").configs.recommended,
  // The templates spell out every parameter of the WIT functions that they implement.
  { rules: { "no-unused-vars": ["error", { args: "none" }] } },
  { languageOptions: { globals: { TextDecoder: "readonly", TextEncoder: "readonly" } } },
  ...require("typescript-eslint").configs.recommended.map((config) => ({
    ...config,
    files: ["host/clients/**/*.ts"],
  })),
  {
    files: [
      "benches/**/*.mjs",
      "docs/site/*.mjs",
      "plugins/examples/order/js/*",
      "plugins/runtime/js/**",
      "plugins/runtime/source/js/**",
      "plugins/templates/js/agent/*",
      "tests/databases/**/*.js",
      "tests/deployed/**/*.mjs",
      "tests/processes/**/*.{js,mjs}",
      "tests/sandbox/**/*.js",
    ],
    languageOptions: { globals: require("globals").nodeBuiltin },
  },
  {
    files: ["docs/examples/chat/*.js", "host/api/ui/**"],
    languageOptions: { globals: require("globals").browser },
  },
  { files: ["tests/browser/*.mjs"], languageOptions: { globals: require("globals").nodeBuiltin } },
  { files: ["host/clients/**/*.js"], languageOptions: { globals: require("globals").nodeBuiltin } },
];
