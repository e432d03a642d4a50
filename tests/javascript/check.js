// Runs Prettier, ESLint and TypeScript on the page's scripts. Start it with scripts/check-js.

import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import js from '@eslint/js';
import { ESLint } from 'eslint';
import { format } from 'prettier';
import { API, formatDiagnostics, ModuleKind, ModuleResolutionKind, ScriptTarget } from 'typescript/sync';

const here = (path) => fileURLToPath(new URL(path, import.meta.url));
const STATIC = here('../../controller/vagus_controller/api/static');
const scripts = readdirSync(STATIC).filter((name) => name.endsWith('.js'));
const untyped = readFileSync(here('untyped.txt'), 'utf8').split('\n').filter((line) => line && !line.startsWith('#'));

async function layout(name) {
  const file = join(STATIC, name);
  const text = readFileSync(file, 'utf8');
  const formatted = await format(text, { parser: 'babel', printWidth: 120, singleQuote: true });
  if (formatted === text) return '';
  if (!process.argv.includes('--format')) return `${name} is not formatted; run scripts/check-js --format\n`;
  writeFileSync(file, formatted);
  return '';
}

async function lint() {
  const rules = {
    // Leave undefined names to TypeScript, which knows the browser's globals.
    'no-undef': 'off',
    'no-unused-vars': ['error', { argsIgnorePattern: '^_', ignoreRestSiblings: true }],
    eqeqeq: ['error', 'always', { null: 'ignore' }],
    'no-var': 'error',
    'prefer-const': 'error',
    // Data from the network must never become markup.
    'no-restricted-properties': ['error', ...['innerHTML', 'outerHTML', 'insertAdjacentHTML'].map((property) => ({ property }))],
  };
  const eslint = new ESLint({ cwd: STATIC, overrideConfigFile: true, overrideConfig: [js.configs.recommended, { rules }] });
  const formatter = await eslint.loadFormatter();
  return formatter.format(await eslint.lintFiles(scripts));
}

function types() {
  const typed = [...scripts.filter((name) => !untyped.includes(name)).map((name) => join(STATIC, name)), here('build/api.d.ts')];
  using api = new API();
  const program = api.createProgram(typed, {
    allowJs: true,
    checkJs: true,
    strict: true,
    noEmit: true,
    target: ScriptTarget.ES2023,
    module: ModuleKind.ES2022,
    moduleResolution: ModuleResolutionKind.Bundler,
    types: [],
  });
  const errors = typed.flatMap((file) => [...program.getSyntacticDiagnostics(file), ...program.getSemanticDiagnostics(file)]);
  return formatDiagnostics(errors, api);
}

const gone = untyped.filter((name) => !scripts.includes(name)).map((name) => `untyped.txt: ${name} does not exist; remove the line\n`);
const report = [...(await Promise.all(scripts.map(layout))), await lint(), types(), ...gone].join('');
process.stderr.write(report);
process.exitCode = report ? 1 : 0;
