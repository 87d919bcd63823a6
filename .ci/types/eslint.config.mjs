// ESLint's recommended rules, for every script of the repository.
import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  {
    languageOptions: { globals: { ...globals.node, ...globals.browser } },
    // The verifier's patterns contain control characters, because it must refuse them.
    rules: { "no-control-regex": "off" },
  },
];
