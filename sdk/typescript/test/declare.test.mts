import assert from 'node:assert/strict';
import { test } from 'node:test';
import { App, Stateful } from 'limpet';
import { FakeCluster } from 'limpet/testing';

class Chat extends Stateful {
  say(text: string) {
    return text;
  }
  count() {
    return 0;
  }
}

/** withMembers returns a subclass of Chat with members that the compiler would refuse. */
function withMembers(members: object): unknown {
  class Odd extends Chat {}
  Object.defineProperties(Odd.prototype, Object.getOwnPropertyDescriptors(members));
  return Odd;
}

const mistakes: [what: string, type: unknown, options: unknown, named: RegExp][] = [
  ['no subclass', class Plain {}, {}, /Plain.*Stateful/],
  ['no name', class extends Chat {}, {}, /name is ''/],
  ['a longer name as from a minifier', class ste extends Chat {}, {}, /minifier.*`name: 'ste'`/],
  ['a name as from a minifier', class e extends Chat {}, {}, /minifier.*`name: 'e'`/],
  ['options that are no object', Chat, 5, /options is 5/],
  ['an unknown option', Chat, { max_keys: 1 }, /max_keys.*maxKeys/],
  ['a name with a dot', Chat, { name: 'a.b' }, /name is 'a\.b'/],
  ['a name in upper case', Chat, { name: 'Chat' }, /name is 'Chat'/],
  ['no room', Chat, { maxKeys: 0 }, /maxKeys is 0.*from 1/],
  ['a duration without a unit', Chat, { idle: 30 }, /idle is 30/],
  ['a long duration', Chat, { age: '8d' }, /age is '8d'.*7d/],
  ['an empty duration', Chat, { idle: '' }, /idle is ''/],
  ['an unknown method', Chat, { methods: { sya: {} } }, /'sya'.*say, count/],
  ['options of a hook', Chat, { methods: { load: {} } }, /'load'/],
  ['negative retries', Chat, { methods: { say: { retries: -1 } } }, /Chat\.say: retries is -1/],
  ['milliseconds', Chat, { methods: { say: { timeout: '5ms' } } }, /timeout is '5ms'/],
  ['no schema', Chat, { methods: { say: { input: String } } }, /input is .*Standard Schema/],
  ['save without a hook', Chat, { methods: { say: { save: true } } }, /Chat\.say.*save hook/],
  ['shared and save', Chat, { methods: { say: { shared: true, save: true } } }, /Chat\.say: shared and save/],
  ['atMostOnce and retries', Chat, { methods: { say: { atMostOnce: true, retries: 1 } } }, /retries is 1.*atMostOnce/],
  ['an unknown way to stop', Chat, { onStop: 'keep' }, /onStop is 'keep'.*keep_until_idle/],
  ['a large version', Chat, { version: 2 ** 31 }, /version is 2147483648.*from 0 to 2147483647/],
  ['two parameters', withMembers({ add: (a: number, b: number) => a + b }), {}, /Odd\.add has 2 parameters/],
  ['names that differ in case', withMembers({ Say() {} }), {}, /Say and say/],
  ['a reserved name', withMembers({ stream() {} }), {}, /Odd\.stream.*reserved/],
  ['a name with a symbol', withMembers({ $x() {} }), {}, /'\$x'/],
  ['a hook with a parameter', withMembers({ load: (key: string) => key }), {}, /Odd\.load.*without parameters/],
  ['a generator', withMembers({ async *words() {} }), {}, /Odd\.words.*this\.stream/],
];

for (const [what, type, options, named] of mistakes) {
  test(`a declaration fails with ${what}`, () => {
    assert.throws(() => new App().stateful(type as never, options as never), { name: 'TypeError', message: named });
  });
}

test('a second class with the same name needs the option name', () => {
  const app = new App();
  assert.equal(app.stateful(Chat).name, 'chat');
  assert.throws(() => app.stateful(Chat), /already has a class with the name chat/);
  assert.equal(app.stateful(Chat, { name: 'chat-2' }).name, 'chat-2');
});

test('callers have inherited methods, but no hooks, accessors or private methods', () => {
  class Room extends Chat {
    override load() {}
    override save() {}
    override close() {}
    get size() {
      return this.#count();
    }
    _helper(a: number, b: number) {
      return a + b;
    }
    #count() {
      return 1;
    }
    join() {}
  }
  assert.deepEqual(Object.keys(new App().stateful(Room, { saves: 'onLeave' }).key('k')), ['join', 'say', 'count']);
});

test('without a token, the error says where limpet dev has one', (t) => {
  const { env } = process;
  process.env = {};
  t.after(() => {
    process.env = env;
  });
  assert.throws(() => new App().hatchet, /LIMPET_TOKEN is not set.*\.limpet-dev\/env/);
});

test('only a worker creates instances', () => {
  assert.throws(() => new Chat(), /FakeCluster/);
});

test('a caller refuses bad keys, options and arguments', async (t) => {
  const app = new App();
  const chats = app.stateful(Chat);
  const cluster = new FakeCluster(app);
  t.after(() => cluster.stop());
  for (const key of ['', 'a\0', '\ud800', 'ä'.repeat(129), 1.5, undefined]) {
    assert.throws(() => chats.key(key as never), /key is .*256 bytes/);
  }
  assert.throws(() => chats.key('k', { relese: true } as never), /relese.*release/);
  assert.throws(() => chats.key('k', { metadata: { n: 1 } } as never), /metadata is/);
  await assert.rejects(chats.key('k').say(1n as never), /argument of Chat\.say.*BigInt/);
  await assert.rejects(chats.key('k').say({ tags: new Set() } as never), /tags is a Set/);
  await assert.rejects(Reflect.apply(chats.key('k').say, undefined, ['a', 'b']), /one argument, but got 2/);
});
