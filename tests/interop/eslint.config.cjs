// Every file of the web UI must parse. ESLint's recommended rules apply to all but those in UNLINTED.

const js = require("@eslint/js");
const globals = require("globals");

// Do not add to this list.
const UNLINTED = `
  access actions api authors changes chooser clients datacenters diff distances doctor dom drafts exclusions
  form grant history hours instance intentions key keyboard keys list live login main names node nodes now
  parts polling preceding queries query refused router routing search service services sessions steady
  timeline times tree verdicts
`;

module.exports = [
  {
    ...js.configs.recommended,
    ignores: UNLINTED.match(/\w+/g).map((name) => `${name}.js`),
    languageOptions: { globals: globals.browser },
  },
];
