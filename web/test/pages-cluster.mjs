// Starts the two clusters in which pages.mjs opens the ports of keys. Each has one worker of testdata/site.mjs.
import { execFile, spawn } from 'node:child_process';
import { X509Certificate, createHash } from 'node:crypto';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { startDevProcess } from '../../sdk/typescript/dist/testing/dev-process.js';
import { reservePorts } from '../../sdk/typescript/dist/testing/ports.js';
import { until } from './cluster.mjs';

const exec = promisify(execFile);
const limpet = resolve(process.env.LIMPET_BIN ?? 'bin/limpet');

/** Starts a program, and adds the function that stops it to cleanups. */
function launch(cleanups, program, args, env) {
  const child = spawn(program, args, { env: { ...process.env, ...env }, stdio: ['ignore', 'ignore', 'inherit'] });
  const closed = once(child, 'exit');
  cleanups.push(() => child.kill() && closed);
}

async function makeDirectory(cleanups) {
  const dir = await mkdtemp(join(tmpdir(), 'limpet-pages-'));
  cleanups.push(() => rm(dir, { recursive: true, force: true }));
  return dir;
}

/** Starts the worker, and returns the cluster when a request with a token reaches a port. */
async function addWorker(cleanups, cluster, env) {
  const records = await makeDirectory(cleanups);
  launch(cleanups, process.execPath, [resolve('web/test/testdata/site.mjs'), records], { ...env, LIMPET_BIN: limpet });
  const headers = { Authorization: `Bearer ${cluster.token}` };
  await until('the first answer of a port', 2, () => fetch(`${cluster.http}/api/v1/port/site/hostile/web/`, { headers }).then((answer) => answer.ok, () => false));
  return {
    ...cluster,
    post: async (path, body) => {
      const answer = await fetch(cluster.http + path, { method: 'POST', headers, body: JSON.stringify(body) });
      if (!answer.ok) throw new Error(`${path}: ${answer.status} ${await answer.text()}`);
      return answer.json();
    },
    /** Returns all requests that the server of a key has received. */
    requestsOf: async (key) => (await readFile(join(records, `${key}.jsonl`), 'utf8')).trim().split('\n').map((line) => JSON.parse(line)),
  };
}

/** Starts `limpet dev` without any flag for ports. Browsers treat each host under localhost as a site of its own. */
export async function startDev(cleanups) {
  const dev = await startDevProcess([], limpet);
  cleanups.push(dev.stop);
  return addWorker(cleanups, { http: `http://127.0.0.1:${dev.basePort + 3}`, token: dev.env.HATCHET_CLIENT_TOKEN, chromiumFlags: [] }, dev.env);
}

/**
 * Starts a node behind nginx, with the configuration from the manual and a wildcard certificate. The worker's tunnel passes nginx
 * too. All hosts of ports are one site here, so the browser sends their cookies with each other's requests.
 */
export async function startBehindNginx(cleanups) {
  const { basePort, reservation } = await reservePorts();
  cleanups.push(() => reservation.close());
  const dir = await makeDirectory(cleanups);
  const [grpc, peer, gossip, http, browser, proxyGrpc, proxyHttp, proxyBrowser] = Array.from({ length: 8 }, (_, i) => `127.0.0.1:${basePort + i}`);
  await exec(limpet, ['tls', 'init', 'browsers=live.app.test,*.ports.test', '--dir', dir]);
  const settings = {
    name: 'node-1', 'data-dir': join(dir, 'data'), grpc, peer, gossip, http, browser, dev: true, 'log-level': 'error',
    'broadcast-address': proxyGrpc, 'advertise-grpc': proxyGrpc, 'server-url': `http://${proxyHttp}`,
    'browser-url': `https://live.app.test:${basePort + 7}`, 'browser-origins': 'http://127.0.0.1:*,https://*.test:*', 'port-domain': 'ports.test',
  };
  launch(cleanups, limpet, ['server', ...Object.entries(settings).map(([name, value]) => `--${name}=${value}`)]);
  const tokenFile = join(dir, 'data', 'admin.token');
  await until('the start of the node', 1, () => existsSync(tokenFile));

  const blocks = [...(await readFile('docs/cluster/proxy.md', 'utf8')).matchAll(/```nginx\n(.*?)```/gs)].map((match) => match[1]).join('');
  const servers = blocks
    .replace(/^.*10\.0\.0\.[23]:.*\n/gm, '')
    .replace(/^.*(_ssl_|ssl_protocols|proxy\.(crt|key)).*\n|(?<=7077|8888) ssl|(?<=_pass (grpc|http))s/gm, '') // only browsers use TLS here
    .replace(/10\.0\.0\.1:(\d+)/g, (_, port) => ({ 7077: grpc, 8888: http, 8889: browser })[port])
    .replace(/listen (\d+)/g, (_, port) => `listen ${{ 7077: proxyGrpc, 8888: proxyHttp, 443: proxyBrowser }[port]}`)
    .replace('live.example.com *.example-ports.com', 'live.app.test *.ports.test');
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((name) => `${name}_temp_path temp;\n`).join('');
  await writeFile(join(dir, 'nginx.conf'), `daemon off;\nmaster_process off;\npid nginx.pid;\nevents {}\nhttp {\naccess_log off;\n${temporary}${servers}}\n`);
  launch(cleanups, 'nginx', ['-p', dir, '-e', 'stderr', '-c', join(dir, 'nginx.conf')], { PATH: `${process.env.PATH}:/usr/sbin` });

  const token = (await readFile(tokenFile, 'utf8')).trim();
  const publicKey = new X509Certificate(await readFile(join(dir, 'browsers.crt'))).publicKey.export({ type: 'spki', format: 'der' });
  const chromiumFlags = ['--host-resolver-rules=MAP * 127.0.0.1', `--ignore-certificate-errors-spki-list=${createHash('sha256').update(publicKey).digest('base64')}`];
  return addWorker(cleanups, { http: `http://${proxyHttp}`, token, chromiumFlags }, { HATCHET_CLIENT_TOKEN: token, HATCHET_CLIENT_TLS_STRATEGY: 'none' });
}
