// A fake node for the dashboard. It serves the files, the login, the calls and the event stream, with the headers of a real node.
import { readFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { answers, lab } from './sample.mjs';

const dist = new URL('../dist/', import.meta.url);
const types = { html: 'text/html; charset=utf-8', js: 'text/javascript', css: 'text/css', txt: 'text/plain' };
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

export const standing = { node: 'node-2', leader: 'node-1', term: 7, seq: 48211, behindMs: 4, quorum: true, voters: 3, alive: 3, saturated: false, oldestWaitMs: 130_000, onlyClasses: false };
export const session = { role: 'admin', name: 'mira', tenant: 't', tenantName: 'default', operates: true, node: 'node-2', cluster: '6d0a9c1e', dev: true, version: 'v0.2.0', oidc: false, onlyClasses: false };

/** The error of a node that already has the maximum number of event streams. */
const crowded = { code: 'ResourceExhausted', message: 'stream "one more": this node updates 64 pages at a time; close other tabs', want: 'this node updates 64 pages at a time, and you or your tenant have the most of them', hint: 'close other tabs of the dashboard, or open it at another node' };

/**
 * Starts the fake node on a port, by default on any free port. Tests change its responses through the fields of `now`, and read the
 * received calls from `calls`. A response with the field httpStatus is an error.
 */
export async function serve(port = 0) {
  const now = { answers: { ...answers }, standing: { ...standing }, session, lab: structuredClone(lab), every: 1000, looks: 0 };
  const calls = [];
  const body = async (req) => {
    let text = '';
    for await (const part of req) text += part;
    return JSON.parse(text || '{}');
  };
  const answer = (method, request) => {
    const a = now.answers[method];
    const response = a?.(request);
    return a ? { status: response.httpStatus ?? 200, body: response } : { status: 422, body: { code: 'Unimplemented', message: `${method} is not served by this node` } };
  };
  const watch = (req, res, url) => {
    res.writeHead(200, { 'Content-Type': 'text/event-stream' });
    const queries = JSON.parse(url.searchParams.get('q') ?? '[]');
    const last = new Map();
    const look = () => {
      now.looks++;
      res.write(`event: node\ndata: ${JSON.stringify(now.standing)}\n\n`);
      for (const q of queries) {
        const a = answer(q.call, q.request);
        const text = JSON.stringify(a.status === 200 ? { id: q.id, body: a.body } : { id: q.id, error: a.body });
        if (last.get(q.id) !== text) res.write(`event: data\ndata: ${text}\n\n`);
        last.set(q.id, text);
      }
    };
    look();
    const timer = setInterval(look, now.every);
    req.on('close', () => clearInterval(timer));
  };
  const server = createServer(async (req, res) => {
    const url = new URL(req.url, 'http://x');
    const path = url.pathname.replace(/^\/ui\//, '');
    const json = (status, value) => {
      res.writeHead(status, { 'Content-Type': 'application/json' });
      res.end(JSON.stringify(value));
    };
    res.setHeader('Content-Security-Policy', policy);
    if (path === 'session') return now.session ? json(200, now.session) : json(401, { code: 'Unauthenticated', message: 'there is no session: log in at /ui/', dev: true, oidc: true, refused: now.refused });
    if (req.method === 'POST' && !req.headers['x-limpet-ui']) return json(403, { message: 'the request lacks the header X-Limpet-Ui' });
    if (path === 'login') {
      const { token } = await body(req);
      if (token !== 'good') return json(401, { code: 'Unauthenticated', message: 'the token is not one of this cluster' });
      now.session = session;
      return json(200, session);
    }
    if (path === 'logout') { now.session = null; return json(200, {}); }
    if (path === 'lab') {
      if (req.method === 'POST') {
        const { act, node } = await body(req);
        calls.push({ method: 'lab', request: { act, node } });
        const found = [...now.lab.nodes, ...now.lab.workers].find((x) => x.name === node);
        found.state = { kill: 'stopped', pause: 'paused' }[act] ?? 'running';
      }
      return json(200, now.lab);
    }
    if (path === 'watch') return now.crowded ? json(429, crowded) : watch(req, res, url);
    if (path.startsWith('call/')) {
      const request = await body(req);
      calls.push({ method: path.slice(5), request });
      const a = answer(path.slice(5), request);
      return json(a.status, a.body);
    }
    try {
      const name = path || 'index.html';
      const text = await readFile(new URL(name, dist));
      res.writeHead(200, { 'Content-Type': types[name.split('.').pop()] ?? 'application/octet-stream' });
      return res.end(text);
    } catch {
      return json(404, { message: 'there is no such file' });
    }
  });
  await new Promise((done) => { server.listen(port, '127.0.0.1', done); });
  return {
    url: `http://127.0.0.1:${server.address().port}/ui/`, calls, now,
    close: () => new Promise((done) => { server.close(done); server.closeAllConnections(); }),
  };
}

// During development, the fake node can also run alone: node web/test/server.mjs 8080
if (process.argv[1] === new URL(import.meta.url).pathname) console.log((await serve(Number(process.argv[2] ?? 0))).url);
