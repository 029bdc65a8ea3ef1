// Writes the npm packages: one with the program for each platform, and the package "limpet", which has the library
// and depends on them. The file THIRD-PARTY-NOTICES must be beside each program.
//
//   node build.mjs VERSION OUT linux/amd64=bin/limpet windows/amd64=bin/limpet.exe ...
import { execFileSync } from 'node:child_process';
import { chmodSync, copyFileSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join, resolve } from 'node:path';
import { buildLibrary, root } from './library.mjs';

const [version, out, ...programs] = process.argv.slice(2);
const systems = { windows: 'win32' };
const processors = { amd64: 'x64' };

const common = {
  version,
  license: 'MIT',
  homepage: 'https://github.com/limpet-dev/limpet',
  repository: { type: 'git', url: 'git+https://github.com/limpet-dev/limpet.git' },
  publishConfig: { access: 'public' }, // otherwise, npm publishes packages with a scope as private
};

// pack writes the archive of a package. Files maps their names in the package to their sources, and build
// writes further files into the directory of the package.
function pack(manifest, files, build) {
  const dir = mkdtempSync(join(tmpdir(), 'limpet-npm-'));
  try {
    writeFileSync(join(dir, 'package.json'), JSON.stringify({ ...manifest, ...common }, null, 2) + '\n');
    for (const [name, source] of Object.entries(files)) {
      mkdirSync(dirname(join(dir, name)), { recursive: true });
      copyFileSync(source, join(dir, name));
      chmodSync(join(dir, name), basename(name).startsWith('limpet') ? 0o755 : 0o644);
    }
    build?.(dir);
    execFileSync('npm', ['pack', '--silent', '--ignore-scripts', '--pack-destination', resolve(out)], { cwd: dir, shell: process.platform === 'win32' });
  } finally {
    rmSync(dir, { recursive: true });
  }
}

mkdirSync(out, { recursive: true });
const license = join(root, 'LICENSE');
const optionalDependencies = {};
for (const program of programs) {
  const [platform, file] = program.split('=');
  const [system, processor] = platform.split('/');
  const os = systems[system] ?? system;
  const cpu = processors[processor] ?? processor;
  const name = `@limpet-dev/${os}-${cpu}`;
  optionalDependencies[name] = version;
  pack(
    { name, description: `The program limpet for ${platform}. Install the package "limpet" instead.`, os: [os], cpu: [cpu], preferUnplugged: true },
    { [basename(file)]: file, LICENSE: license, 'THIRD-PARTY-NOTICES': join(dirname(file), 'THIRD-PARTY-NOTICES') },
  );
}

// The package has the manifest and the paths of an installation from git, but nothing is left to build.
const { private: _, scripts, files, ...manifest } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'));
const launcher = manifest.bin.limpet;
pack(
  { ...manifest, optionalDependencies },
  { [launcher]: join(root, launcher), 'README.md': join(root, 'deploy/packages/README.md'), LICENSE: license },
  buildLibrary,
);
