// Starts a development cluster with real nodes, for tests of the dashboard.
import { execFile, spawn } from 'node:child_process';
import { mkdtemp, readFile, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { promisify } from 'node:util';

const exec = promisify(execFile);
export const sleep = (ms) => new Promise((done) => { setTimeout(done, ms); });

/** Calls look until it returns something, and returns that. It fails after the given number of minutes. */
export async function until(what, minutes, look) {
  for (const end = Date.now() + minutes * 60_000; Date.now() < end; await sleep(500)) {
    const found = await look();
    if (found) return found;
  }
  throw new Error(`${what} took more than ${minutes} minutes`);
}

/**
 * Starts a cluster of three nodes with a program, and with more flags of `limpet dev`. The ports start at the variable PORT.
 * Call `stop` at the end.
 */
export async function startCluster(program, ...flags) {
  const limpet = resolve(program);
  const dir = await mkdtemp(join(tmpdir(), 'limpet-ui-'));
  const children = [];
  const launch = (path, args) => {
    const child = spawn(path, args, { cwd: dir, stdio: ['ignore', 'pipe', 'inherit'] });
    child.said = '';
    child.stdout.on('data', (text) => { child.said += text; });
    child.ended = new Promise((done) => { child.on('exit', done); });
    children.push(child);
    return child;
  };
  const start = (...args) => launch(limpet, args);
  // Stop all child processes when the script is interrupted.
  for (const signal of ['SIGINT', 'SIGTERM']) {
    process.once(signal, () => {
      for (const child of children) child.kill('SIGINT');
      process.exit(1);
    });
  }
  const stop = async () => {
    for (const child of children.reverse()) {
      if (child.exitCode === null) child.kill('SIGINT');
      await child.ended;
    }
    await rm(dir, { recursive: true, force: true });
  };
  const run = async (...args) => (await exec(limpet, args, { cwd: dir, maxBuffer: 1 << 28 })).stdout;
  try {
    const dev = start('dev', '--nodes', '3', '--base-port', process.env.PORT ?? '23077', '--data-dir', dir, ...flags);
    await until('a cluster', 5, async () => {
      if (dev.exitCode !== null) throw new Error(`the cluster did not start: ${dev.said}`);
      return dev.said.includes('Ready.');
    });
    const nodes = [...dev.said.matchAll(/(node-\d) .*grpc (\S+) +(\S+)/g)].map(([, name, grpc, http]) => ({ name, grpc, http }));
    const addrs = nodes.map((n) => n.grpc).join(',');
    const token = join(dir, 'token');
    return {
      nodes, start, stop, run,
      /** The flags with which bench commands find the cluster. */
      target: ['--target', addrs, '--token-file', token],
      /** Runs a command that prints JSON, and returns the value. */
      ask: async (...args) => JSON.parse((await run(...args, '-o', 'json', '--timeout', '60s', '--addr', addrs, '--token-file', token)) || '[]'),
      /** Builds the Go package at path, and starts it as a worker of the cluster. */
      startWorker: async (path, ...args) => {
        const worker = join(dir, 'worker');
        await exec('go', ['build', '-o', worker, path]);
        return launch('sh', ['-c', 'set -a; . ./env; exec "$@"', 'sh', worker, ...args]);
      },
      /** Kills or restarts a node or a worker of the demo. */
      lab: (act, name) => run('lab', act, name, '--data-dir', dir),
      /** Logs a browser in to the dashboard of a node. */
      logIn: async (context, node) => {
        const answer = await context.request.post(`${node.http}/ui/login`, { data: { token: (await readFile(token, 'utf8')).trim() }, headers: { 'X-Limpet-UI': '1' } });
        if (!answer.ok()) throw new Error(`log in: ${answer.status()} ${await answer.text()}`);
      },
    };
  } catch (e) {
    await stop();
    throw e;
  }
}
