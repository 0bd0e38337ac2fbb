import js from '@eslint/js'
import typescript from 'typescript-eslint'

export default typescript.config(
  { ignores: ['dist', 'build'] },
  js.configs.recommended,
  // .ci/run copies the repository's other scripts here. They run in Node or in a browser, whose globals are not listed.
  { files: ['others/**'], rules: { 'no-undef': 'off' } },
  {
    files: ['**/*.ts', '**/*.cts'],
    extends: [typescript.configs.recommendedTypeChecked],
    languageOptions: { parserOptions: { projectService: true } },
    rules: {
      '@typescript-eslint/no-floating-promises': ['error', { allowForKnownSafeCalls: [{ from: 'package', package: 'node:test', name: 'test' }] }],
    },
  },
)
