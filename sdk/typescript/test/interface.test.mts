// Compares the library's public types with interface.txt, so that each change is a visible decision.
//
// `node --import tsx test/interface.test.mts --rewrite-interface` updates the record, after a build. A line that is changed
// or removed there can break programs, and then needs an upgrade step in the changelog. So can a new member of Stateful or
// Stored: a subclass may have its name.
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import * as library from 'limpet';
import * as testing from 'limpet/testing';
import ts from 'typescript';

const record = new URL('interface.txt', import.meta.url);
const dist = fileURLToPath(new URL('../dist/', import.meta.url));
const entries = {
  limpet: 'index.d.ts',
  'limpet/testing': 'testing/index.d.ts',
  'limpet/browser': 'browser/limpet.d.mts',
  'limpet/ai': 'ai/index.d.mts',
};

/** describeInterface returns the exports of each entry point, and all declarations of the library that they refer to. */
function describeInterface(): string {
  const files = Object.values(entries).map((file) => dist + file);
  const program = ts.createProgram(files, { module: ts.ModuleKind.NodeNext, types: [] });
  const checker = program.getTypeChecker();
  const printer = ts.createPrinter({ removeComments: true });
  const declarations = new Map<ts.Node, string>();

  function add(symbol: ts.Symbol | undefined): void {
    const target = symbol && symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
    for (const declaration of target?.declarations ?? []) {
      const node = ts.isVariableDeclaration(declaration) ? declaration.parent.parent : declaration;
      const file = node.getSourceFile();
      if (node.parent !== file || !file.fileName.startsWith(dist) || declarations.has(node)) continue;
      const text = printer.printNode(ts.EmitHint.Unspecified, node, file);
      declarations.set(node, text.replace(/^(export )?(declare )?/, '').replace(/^ +(private |#private).*\n/gm, ''));
      addReferences(node);
    }
  }
  function addReferences(node: ts.Node): void {
    if (ts.isIdentifier(node)) add(checker.getSymbolAtLocation(node));
    ts.forEachChild(node, addReferences);
  }

  const lines = Object.entries(entries).flatMap(([entry, file]) => {
    const module = checker.getSymbolAtLocation(program.getSourceFile(dist + file) ?? assert.fail(`${file} is missing`));
    const exported = checker.getExportsOfModule(module ?? assert.fail(`${file} is no module`));
    exported.forEach(add);
    return exported.map(({ name }) => `${entry} exports ${name}`).sort();
  });
  return `${[...lines, ...[...declarations.values()].sort()].join('\n')}\n`;
}

test('the record has the public types', () => {
  const described = describeInterface();
  if (process.argv.includes('--rewrite-interface')) writeFileSync(record, described);
  assert.deepEqual(described.split('\n'), readFileSync(record, 'utf8').split('\n'));
});

test('the published package has the entry points', () => {
  const require = createRequire(new URL('../../../package.json', import.meta.url));
  assert.equal(require('limpet').App, library.App);
  assert.equal(require('limpet/testing').FakeCluster, testing.FakeCluster);
  assert.equal(require.resolve('limpet/browser'), createRequire(import.meta.url).resolve('limpet/browser'));
  // Some tools read main and typesVersions instead of exports.
  const { main, typesVersions, bin } = require('limpet/package.json');
  assert.equal(require(main).App, library.App);
  assert.ok(require.resolve(typesVersions['*'].testing[0]));
  assert.ok(require.resolve(`./${bin.limpet}`));
});
