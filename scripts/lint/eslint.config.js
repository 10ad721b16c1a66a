// SPDX-License-Identifier: Apache-2.0

import js from '@eslint/js';
import globals from 'globals';

const NODE = ['tests/**', 'scripts/**'];

export default [
  js.configs.recommended,
  { files: NODE, languageOptions: { globals: globals.node } },
  { ignores: NODE, languageOptions: { globals: globals.browser } },
];
