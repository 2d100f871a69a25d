// Lints the web UI and its tests. The packages are found through NODE_PATH, which ci/lint sets.

const js = require('@eslint/js');
const globals = require('globals');

const MARKUP_SINKS = ['innerHTML', 'outerHTML', 'insertAdjacentHTML', 'setHTMLUnsafe', 'write'];

module.exports = [
  js.configs.recommended,
  {
    rules: {
      eqeqeq: 'error',
      'max-len': ['error', { code: 110 }],
      'max-lines': ['error', 600],
      'no-eval': 'error',
      'no-restricted-properties': ['error', ...MARKUP_SINKS.map((property) => ({ property }))],
      'no-var': 'error',
      'prefer-const': 'error',
    },
  },
  { files: ['**/*.js'], languageOptions: { globals: globals.browser } },
  { files: ['**/*.cjs'], languageOptions: { globals: { ...globals.node, document: 'readonly' } } },
];
