// npm runs this script in a clone when it installs Limpet from git. It builds the library, and the program if Go is installed.
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { buildLibrary, root } from './library.mjs';

buildLibrary(root);

// If the installed Go is too new, the template names an older release.
const template = readFileSync(join(root, 'scripts/toolchain.tmpl'), 'utf8');
const older = spawnSync('go', ['list', '-f', template, 'unsafe'], { cwd: root, encoding: 'utf8' }).stdout?.trim();
const env = { ...process.env, CGO_ENABLED: '0', ...(older ? { GOTOOLCHAIN: older } : {}) };

// These are the flags of `make build`. With them, both builds share Go's cache.
const program = process.platform === 'win32' ? 'bin/limpet.exe' : 'bin/limpet';
const flags = ['-trimpath', '-tags=grpcnotrace', '-ldflags', '-s -w', '-o', program];
for (const args of [
  ['build', ...flags, './cmd/limpet'],
  ['run', './scripts/tools/notices', '-o', 'bin/THIRD-PARTY-NOTICES'],
]) {
  const go = spawnSync('go', args, { cwd: root, env, stdio: 'inherit' });
  if (go.error?.code === 'ENOENT') {
    console.error('limpet: Go is not installed, so this package gets the library, but not the program');
    break;
  }
  if (go.status !== 0) {
    console.error(`limpet: could not build the program: ${go.error?.message ?? `go ${args[0]} has failed`}`);
    process.exit(1);
  }
}
