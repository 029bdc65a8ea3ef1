// A link whose companion is a script, or is played by the test.
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import type { TestContext } from 'node:test';
import type { Jobs } from '../dist/wire/companion.js';
import { Link } from '../dist/wire/link.js';

export const settings = {
  token: 'token',
  addresses: ['127.0.0.1:1'],
  url: '',
  tls: undefined,
  namespace: '',
  isUnderAgent: false,
  logLevel: undefined,
  hasHealthServer: false,
};
const silent = { debug() {}, info() {}, warn() {}, error() {} };

export function setVariable(t: TestContext, name: string, value: string) {
  const { env } = process;
  process.env = { ...env, [name]: value };
  t.after(() => Object.assign(process, { env }));
}

/** startLink starts a link whose companion is a program with the given text. */
export function startLink(t: TestContext, jobs: Jobs, program: (directory: string) => string): [Link, string] {
  const directory = mkdtempSync(join(tmpdir(), 'limpet-'));
  writeFileSync(join(directory, 'limpet'), program(directory), { mode: 0o755 });
  setVariable(t, 'LIMPET_BIN', join(directory, 'limpet'));
  const link = new Link(settings, silent);
  link.start(jobs);
  t.after(() => link.close().then(() => rmSync(directory, { recursive: true })));
  return [link, directory];
}

/** playCompanions lets a test play each companion of a link through a socket. `end` ends the process, and `accept` waits for the next. */
export function playCompanions(t: TestContext, jobs: Jobs) {
  const [link, directory] = startLink(
    t,
    jobs,
    (place) => `#!${process.execPath}
      const socket = require('node:net').connect(${JSON.stringify(join(place, 'socket'))});
      process.stdin.pipe(socket).on('close', () => process.exit()).pipe(process.stdout);`,
  );
  const server = createServer().listen(join(directory, 'socket'));
  t.after(() => server.close());
  const accept = async () => {
    const [socket] = (await once(server, 'connection')) as [Socket];
    const lines = createInterface(socket)[Symbol.asyncIterator]();
    const read = async () => JSON.parse((await lines.next()).value);
    return { read, write: (line: object) => socket.write(`${JSON.stringify(line)}\n`), end: () => socket.end() };
  };
  return { link, accept };
}
