// Sends each value through the client for browsers and through the library for Node.js, which must agree.
// tests/libraries/contract/test_browser.py uses real workers of all languages.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { runInNewContext } from 'node:vm';
import { connect } from 'limpet/browser';
import { decodeValue, encodeValue, parseJson } from '../dist/base/values.js';

class Hidden {
  get size() {
    return 1;
  }
}

const bytes = Uint8Array.of(0, 255);
const encoded = '{"$limpet.bytes":"AP8="}';

/** Each row has an argument, and its JSON or the pattern of its error. */
const sent: [unknown, string | RegExp][] = [
  [{ a: [null, false, '', {}, []], b: undefined }, '{"a":[null,false,"",{},[]]}'],
  [[Object(1), Object(''), Object(false), Object.create(null)], '[1,"",false,{}]'],
  [[new Date(0), new URL('https://a.test')], '["1970-01-01T00:00:00.000Z","https://a.test/"]'],
  [Object.assign(new Map(), { toJSON: () => [1] }), '[1]'],
  [bytes, encoded],
  [{ a: [Uint8Array.of(1, 0, 255, 2).subarray(1, 3)] }, `{"a":[${encoded}]}`],
  [runInNewContext('Uint8Array.of(0, 255)'), encoded],
  [new Uint8Array(300_000), `{"$limpet.bytes":"${'A'.repeat(400_000)}"}`],
  [Buffer.from(bytes), '{"type":"Buffer","data":[0,255],"$limpet.bytes":true}'],
  [Number.NaN, /input is /],
  [{ a: [-Infinity] }, /input\.a\.0 is /],
  [[Object(Number.NaN)], /input\.0 is /],
  [[undefined], /input\.0 is /],
  [[new Date('')], /input\.0 is /],
  [{ a() {} }, /input\.a is /],
  [{ a: Symbol() }, /input\.a is /],
  [Object.assign(new Error('lost'), { code: 1 }), /input is /],
  [/a/, /input is /],
  [new Hidden(), /input is /],
  [[Promise.resolve()], /input\.0 is /],
  [{ a: new Blob(['a']) }, /input\.a is /],
  [Float32Array.of(1), /input is /],
  [new Map([[1, 2]]), /input is a Map/],
  [{ a: [new Set()] }, /input.a.0 is a Set/],
  [runInNewContext('({ a: new Map() })'), /input.a is a Map/],
  [{ a: 1n }, /input.a is a BigInt/],
  [new Blob(['a']), /input is a Blob/],
  [bytes.buffer, /input is a ArrayBuffer/],
  [new FormData(), /input is a FormData/],
  [new URLSearchParams('a=1'), /input is a URLSearchParams/],
];

/** Each row has JSON, its value or the pattern of its error, and the paths of Go's bytes, which only results have. */
const received: [string, unknown, (string | number)[][]?][] = [
  ['{"__proto__":[0,"",null]}', JSON.parse('{"__proto__":[0,"",null]}')],
  ['[9007199254740992,1e+30,0.12345678901234566]', [2 ** 53, 1e30, 0.12345678901234566]],
  ['["\\"1152921504606846977"]', ['"1152921504606846977']],
  [encoded, bytes],
  [`{"a":[${encoded},{"$limpet.bytes":""}]}`, { a: [bytes, Uint8Array.of()] }],
  ['{"type":"Buffer","data":[0,255],"$limpet.bytes":true}', bytes],
  ['{"type":"Buffer","$limpet.bytes":"AP8="}', bytes],
  ['"AP8="', bytes, [[]]],
  ['{"a":["AP8=","AP8="]}', { a: ['AP8=', bytes] }, [['a', 1]]],
  ['1152921504606846977', /TypeError.* is 1152921504606846977/],
  ['{"a":[-9007199254740993]}', /TypeError.*\.a\.0 is -9007199254740993/],
  ['{"$limpet.bytes":"?"}', /TypeError.*must be Base64/],
];

/** Returns a client whose node uses the JSON as each result, streamed value and event, and the bodies of its requests. */
function connectToNode(t: TestContext, json: string, base64?: unknown) {
  const bodies: unknown[] = [];
  const result = `{"output":${json},${JSON.stringify({ run_id: 'r', status: 'COMPLETED', base64 }).slice(1)}`;
  const chunks = `event: call\ndata: {"run_id":"r"}\n\nevent: chunk\ndata: {"run_id":"r","value":${json}}\n\n`;
  t.mock.method(globalThis, 'fetch', async (url: string, { method, body }: RequestInit) => {
    bodies.push(body);
    if (method === 'POST') return new Response(result);
    const events = url.endsWith('?') ? `data: ${json}\n\n` : chunks;
    return new Response(events, { headers: { 'Content-Type': 'text/event-stream' } });
  });
  const claims = JSON.stringify({ url: 'https://node.test', class: 'c', key: 'k', iat: 0, exp: 600 });
  return { client: connect(() => `eyJ.${Buffer.from(claims).toString('base64url')}.1`), bodies };
}

async function expect(outcome: Promise<unknown>, want: unknown): Promise<void> {
  if (want instanceof RegExp) await assert.rejects(outcome, want);
  else assert.deepEqual(await outcome, want);
}

for (const [index, [argument, want]] of sent.entries()) {
  test(`both clients send argument ${index} as ${String(want).slice(0, 60)}`, async (t) => {
    const { client, bodies } = connectToNode(t, 'null');
    const fromNode = async () => JSON.stringify(encodeValue(argument, 'input', 'the argument'));
    const fromBrowser = () => client.call('say', argument).then(() => bodies[0]);
    for (const send of [fromNode, fromBrowser]) await expect(send(), want);
  });
}

for (const [json, want, base64] of received) {
  test(`both clients read ${json} alike`, async (t) => {
    const { client } = connectToNode(t, json, base64);
    const inNode = async () => {
      const value = decodeValue({ output: parseJson(json), hints: base64 && { base64 } }, 'output');
      return Buffer.isBuffer(value) ? new Uint8Array(value) : value;
    };
    await expect(inNode(), want);
    await expect(client.call('say'), want);
    if (base64) return;
    const firstChunk = async () => {
      for await (const chunk of await client.start('say')) return chunk.value;
    };
    await expect(firstChunk(), want);
    await expect(new Promise((onEvent, onError) => t.after(client.watch({ onEvent, onError }).close)), want);
    const watchedChunk = new Promise((resolve, onError) => {
      t.after(client.watch({ onCall: ({ values }) => values.forEach(resolve), onError }).close);
    });
    await expect(watchedChunk, want);
  });
}
