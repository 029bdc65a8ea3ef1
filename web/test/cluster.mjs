// Starts a development cluster with real nodes, for tests of the dashboard. It needs the build of the TypeScript library.
import { execFile, spawn } from 'node:child_process';
import { join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { startDevProcess } from '../../sdk/typescript/dist/testing/dev-process.js';

const exec = promisify(execFile);
export const sleep = (ms) => new Promise((done) => { setTimeout(done, ms); });

/** Calls look until it returns something, and returns that. It fails after the given number of minutes. */
export async function until(what, minutes, look) {
  for (const end = Date.now() + minutes * 60_000; Date.now() < end; await sleep(200)) {
    const found = await look();
    if (found) return found;
  }
  throw new Error(`${what} took more than ${minutes} minutes`);
}

/** Starts a cluster of three nodes with a program, and with more flags of `limpet dev`. Call `stop` at the end. */
export async function startCluster(program, ...flags) {
  const limpet = resolve(program);
  const dev = await startDevProcess(['--nodes=3', ...flags], limpet);
  const dir = dev.dataDir;
  const children = [];
  const launch = (path, args) => {
    const child = spawn(path, args, { cwd: dir, env: { ...process.env, ...dev.env }, stdio: ['ignore', 'pipe', 'inherit'] });
    child.said = '';
    child.stdout.on('data', (text) => { child.said += text; });
    child.ended = new Promise((done) => { child.on('exit', done); });
    children.push(child);
    return child;
  };
  // The nodes end with this script anyway. Its other child processes must be stopped when it is interrupted.
  for (const signal of ['SIGINT', 'SIGTERM']) {
    process.once(signal, () => {
      for (const child of children) child.kill('SIGINT');
      process.exit(1);
    });
  }
  const run = async (...args) => (await exec(limpet, args, { cwd: dir, maxBuffer: 1 << 28 })).stdout;
  // Each node has ten ports. The first is for gRPC, and the fourth for HTTP.
  const nodes = [0, 1, 2].map((n) => ({ name: `node-${n + 1}`, grpc: `127.0.0.1:${dev.basePort + 10 * n}`, http: `http://127.0.0.1:${dev.basePort + 10 * n + 3}` }));
  const addrs = nodes.map((n) => n.grpc).join(',');
  const token = dev.env.HATCHET_CLIENT_TOKEN;
  const tokenFile = join(dir, 'token');
  return {
    nodes, token, run,
    start: (...args) => launch(limpet, args),
    stop: async () => {
      for (const child of children.reverse()) {
        if (child.exitCode === null) child.kill('SIGINT');
        await child.ended;
      }
      await dev.stop();
    },
    /** The flags with which bench commands find the cluster. */
    target: ['--target', addrs, '--token-file', tokenFile],
    /** Runs a command that prints JSON, and returns the value. */
    ask: async (...args) => JSON.parse((await run(...args, '-o', 'json', '--timeout', '60s', '--addr', addrs, '--token-file', tokenFile)) || '[]'),
    /** Builds the Go package at path, and starts it as a worker of the cluster. */
    startWorker: async (path, ...args) => {
      const worker = join(dir, 'worker');
      await exec('go', ['build', '-o', worker, path]);
      return launch(worker, args);
    },
    /** Starts a worker with the class notes. */
    startNotes: () => launch(process.execPath, [resolve('web/test/testdata/notes.mjs')]),
    /** Kills or restarts a node or a worker of the demo. */
    lab: (act, name) => run('lab', act, name, '--data-dir', dir),
    /** Logs a browser in to the dashboard of a node. */
    logIn: async (context, node) => {
      const answer = await context.request.post(`${node.http}/ui/login`, { data: { token }, headers: { 'X-Limpet-UI': '1' } });
      if (!answer.ok()) throw new Error(`log in: ${answer.status()} ${await answer.text()}`);
    },
  };
}
