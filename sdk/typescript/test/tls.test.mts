import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import tls from 'node:tls';
import { readTls } from '../dist/base/settings.js';
import { secureContextOf } from '../dist/wire/connection.js';

const noFiles = { caFile: '', certFile: '', keyFile: '', serverName: '' };

test('a client certificate without a key is no error', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'limpet-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const certFile = join(folder, 'client.crt');
  writeFileSync(certFile, tls.rootCertificates[0] ?? '');
  assert.equal(readTls({ ...noFiles, certFile }).key, undefined);
});

for (const flag of ['--use-bundled-ca', '--use-openssl-ca', '--use-system-ca', '--no-use-system-ca']) {
  test(`with ${flag}, Node.js chooses the authorities`, (t) => {
    process.execArgv.push(flag);
    t.after(() => process.execArgv.pop());
    assert.ok(readTls(noFiles).ca === undefined);
  });
}

test('connections share their parsed certificates until a file changes', () => {
  const [first = '', second = ''] = tls.rootCertificates;
  const context = secureContextOf({ ca: [first] });
  assert.equal(secureContextOf({ ca: [first] }), context);
  assert.notEqual(secureContextOf({ ca: [second] }), context);
});
