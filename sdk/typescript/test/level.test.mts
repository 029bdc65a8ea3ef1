// The check of the cluster's level, with nodes that play a script.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { App, Stateful } from 'limpet';
import { Target } from '../dist/cluster/target.js';
import { type Code, RpcError } from '../dist/wire/connection.js';
import { Link } from '../dist/wire/link.js';
import { Nodes } from '../dist/wire/nodes.js';
import { settings } from './played-companion.mjs';

const lowLevel = 'cluster level "9": must be at least 10';

/** startWorker starts a worker whose requests fail with the next code of their method's script, or else succeed. */
function startWorker(t: TestContext, scripts: Record<string, (Code | undefined)[]>) {
  const requests: string[] = [];
  const answer = async (name: string) => {
    if (requests.at(-1) !== name || name === 'RequireLevel') requests.push(name);
    const code = scripts[name]?.shift();
    if (code) throw new RpcError(code, code === 'FAILED_PRECONDITION' ? lowLevel : 'as scripted');
    return {};
  };
  t.mock.method(Link.prototype, 'start', () => {});
  t.mock.method(Nodes.prototype, 'call', answer);
  t.mock.method(Nodes.prototype, 'retry', () => answer('Listen'));
  const { mock } = t.mock.method(console, 'error', () => {});
  const app = Object.assign(new App(), { target: new Target({ settings }) });
  app.stateful(
    class Shop extends Stateful {
      pay() {}
    },
  );
  const warnings = () => mock.calls.map((call) => String(call.arguments[0]));
  return { ended: app.worker('w', { handleSignals: false }).start(), requests, warnings };
}

test('a worker registers nothing at an old node', async (t) => {
  const { ended, requests } = startWorker(t, { RequireLevel: ['UNIMPLEMENTED'] });
  await assert.rejects(ended, /level 11.*upgrade the nodes first/);
  assert.deepEqual(requests, ['RequireLevel']);
});

test('a worker waits for the level at its start and after a restore', async (t) => {
  const rising = ['FAILED_PRECONDITION', undefined] as const;
  const { ended, requests, warnings } = startWorker(t, {
    RequireLevel: [...rising, ...rising],
    Listen: ['NOT_FOUND', 'PERMISSION_DENIED'],
  });
  await assert.rejects(ended, /PERMISSION_DENIED/);
  const round = ['RequireLevel', 'RequireLevel', 'PutClassWorkflow', 'Register', 'Listen'];
  assert.deepEqual(requests, [...round, ...round]);
  assert.equal(warnings().filter((line) => line.includes(`upgrade the nodes first: ${lowLevel}`)).length, 2);
});
