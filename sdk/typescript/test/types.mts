// The compiler checks this file; nothing runs it.
import {
  App,
  type Call,
  currentCall,
  Folder,
  type InstanceInfo,
  type ListPage,
  Port,
  Resource,
  Stateful,
  Stored,
  StoredList,
} from 'limpet';
import { z } from 'zod';

type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
declare function expectType<Want>(): <Got>(value: Got, ...isSame: Same<Want, Got> extends true ? [] : [never]) => void;

class Chat extends Stateful {
  lines: string[] = [];
  override async load() {}
  override async save() {}
  async say(message: { text: string }): Promise<{ lines: string[]; at: Date }> {
    return { lines: [message.text], at: new Date() };
  }
  count(): number {
    return this.lines.length;
  }
  async clear(): Promise<void> {}
  find(index = 0): string | undefined {
    return this.lines[index];
  }
  _helper() {}
}

const app = new App();
const chat = app.stateful(Chat, { methods: { say: { save: true, input: z.object({ text: z.string() }) } } }).key('k');

expectType<{ lines: string[]; at: string }>()(await chat.say({ text: 'hello' }));
expectType<number>()(await chat.count());
expectType<null>()(await chat.clear());
expectType<string | null>()(await chat.find());
expectType<Call<number>>()(await chat.count.start());
expectType<InstanceInfo | undefined>()(await (await chat.count.start()).instance());
expectType<'say' | 'count' | 'clear' | 'find'>()('say' as keyof typeof chat);

// @ts-expect-error: the field has the wrong type
await chat.say({ text: 1 });
// @ts-expect-error: the argument is missing
await chat.say.start();
// @ts-expect-error: the method has no parameter
await chat.count(1);
// @ts-expect-error: the class has no such method
app.stateful(Chat, { methods: { sya: {} } });
// @ts-expect-error: the schema doesn't match the parameter
app.stateful(Chat, { methods: { say: { input: z.object({ text: z.number() }) } } });
// @ts-expect-error: the option has no such value
app.stateful(Chat, { onStop: 'keep' });
// @ts-expect-error
app.stateful(Chat, { saves: 'always' });
// @ts-expect-error: the class doesn't extend Stateful
app.stateful(class {});

interface Memory {
  lines: string[];
  title?: string;
}

class Notes extends Stored<Memory> {
  #secret = 1;
  private hidden = 2;
  count = 0;
  override rollback() {}
  say(text: string) {
    expectType<Memory>()(this.state);
    this.timer('nudge', { after: '10m' }).remind({ text });
    this.timer('again', { at: new Date() }).say(text);
    this.timer('now').clear();
    // @ts-expect-error: the field has the wrong type
    this.timer('t').remind({ text: 1 });
    // @ts-expect-error: the argument is missing
    this.timer('t').say();
    // @ts-expect-error: a timer can't call a member of Stored
    this.timer('t').destroy();
    // @ts-expect-error: a timer can't call a hook
    this.timer('t').rollback();
    // @ts-expect-error: a timer can't call a private method
    this.timer('t')._helper();
    // @ts-expect-error: a field is no method
    this.timer('t').count;
    // @ts-expect-error: the call of a timer has no result yet
    this.timer('t').say(text).toFixed();
    // @ts-expect-error: a timer has only one time
    this.timer('t', { after: '1s', at: new Date() });
    // @ts-expect-error: null can't be streamed
    void this.stream(null);
    this.publish({ text });
    expectType<string>()(this.cursor);
    expectType<string | undefined>()(currentCall().user);
    // @ts-expect-error: JSON has no undefined
    this.publish(undefined);
    // @ts-expect-error: only the library sets the cursor
    this.cursor = '';
    // @ts-expect-error: the state has no such field
    this.state.line = [];
    return this.state.lines.push(text) + this.#secret + this.hidden;
  }
  async remind(_message: { text: string }) {}
  clear() {
    return this.timer('t').clear();
  }
  _helper() {}
}

const notes = app.stateful(Notes, {
  state: { lines: [] },
  keep: '90d',
  methods: { say: { retries: 1, backoff: '1m' } },
});
const note = notes.key('k');
app.stateful(Notes, { state: z.object({ lines: z.array(z.string()).default([]) }) });
app.worker('w', { classes: [notes] });

expectType<'say' | 'remind' | 'clear'>()('say' as keyof typeof note);
expectType<number>()(await note.say('hello'));
expectType<Memory | undefined>()(await notes.readState('k'));
expectType<string[]>()(await notes.listKeys({ prefix: 'a' }));

expectType<string>()(await notes.createTicket('k', { user: 'ada', methods: ['say'], watch: true }));
for await (const update of await notes.watch('k')) {
  if (update.kind === 'event') expectType<string>()(update.cursor);
  else if (update.kind === 'chunk') expectType<string>()(update.text);
  // @ts-expect-error: only events and resets have a cursor
  else update.cursor;
}
// @ts-expect-error: a ticket can't name a member of Stored
notes.createTicket('k', { user: 'ada', methods: ['publish'] });
// @ts-expect-error: the user is missing
notes.createTicket('k', { watch: true });
// @ts-expect-error: the class stores nothing
app.stateful(Chat, {}).watch('k');

// @ts-expect-error: a default is missing
app.stateful(Notes, { state: {} });
// @ts-expect-error
app.stateful(Notes, { state: { lines: [] }, saves: 'afterEachCall' });
// @ts-expect-error: the schema doesn't match the state
app.stateful(Notes, { state: z.object({ lines: z.number().default(0) }) });
// @ts-expect-error: the class stores nothing
app.stateful(Chat, { keep: '1d' });
// @ts-expect-error: the class stores nothing
app.stateful(Chat, {}).readState('k');

// The names of Stored's members stay free in other classes.
class Machine extends Stateful {
  state() {}
  timer() {}
  destroy() {}
  rollback() {}
  publish() {}
  cursor() {}
}
const machine = app.stateful(Machine).key('k');
expectType<'state' | 'timer' | 'destroy' | 'rollback' | 'publish' | 'cursor'>()('state' as keyof typeof machine);
await app.stateful(Machine).createTicket('k', { user: 'ada', methods: ['publish'] });

type Message = { text: string };

class Thread extends Stored<object> {
  readonly messages = new StoredList<Message>();
  tags = new StoredList<string>();
  draft: string[] = [];
  async say(text: string) {
    this.messages.append({ text });
    this.tags.extend(new Set([text]));
    this.timer('again').say(text);
    expectType<number>()(this.messages.length);
    expectType<Message[]>()(await this.messages.last(5));
    expectType<string[]>()(await this.tags.read(0, 5));
    for await (const message of this.messages) expectType<Message>()(message);
    // @ts-expect-error: the item has the wrong type
    this.messages.append(text);
    // @ts-expect-error: append accepts one item
    this.tags.append(text, text);
    // @ts-expect-error: a string is one item
    this.tags.extend(text);
    // @ts-expect-error: a list has no index
    this.tags[0];
    // @ts-expect-error: the loop needs await
    for (const _ of this.tags);
    // @ts-expect-error: only clear removes items
    this.tags.length = 0;
    // @ts-expect-error: an array can't replace a list
    this.tags = [];
  }
}

const threads = app.stateful(Thread, { state: {}, lists: { messages: z.object({ text: z.string().default('') }) } });
app.worker('w', { classes: [threads] });
expectType<'say'>()('say' as keyof ReturnType<typeof threads.key>);
expectType<ListPage<Message>>()(await threads.readList('k', 'messages', { start: 1, limit: 2 }));
expectType<ListPage<string>>()(await threads.readList('k', 'tags'));
// @ts-expect-error: the field is no stored list
await threads.readList('k', 'draft');
// @ts-expect-error: the class has no such list
app.stateful(Thread, { state: {}, lists: { draft: z.string() } });
// @ts-expect-error: the schema doesn't match the items
app.stateful(Thread, { state: {}, lists: { tags: z.number() } });

// A step returns the awaited result of its function, with null for undefined.
expectType<number>()(await currentCall().step('s', () => 1 + 1));
expectType<{ id: string }>()(await currentCall().step('s', async ({ id }) => ({ id }), { atMostOnce: true }));
expectType<null>()(await currentCall().step('s', async () => {}));
expectType<string | null>()(await currentCall().step('s', () => ['a'][0]));
// @ts-expect-error: the work has already begun
await currentCall().step('s', Promise.resolve(1));
// @ts-expect-error: steps have no such option
await currentCall().step('s', () => 1, { retries: 1 });

class Workspace extends Stored<object> {
  folder = new Folder({ sticky: 'SOFT', wait: '1m' });
  look() {
    expectType<string>()(this.folder.path);
    expectType<boolean>()(this.folder.isNew);
    // @ts-expect-error: the worker chooses the path
    this.folder.path = '/tmp';
    // @ts-expect-error: sticky has no default
    new Folder({});
    // @ts-expect-error: only a SOFT folder has a wait
    new Folder({ sticky: 'HARD', wait: '1m' });
  }
}

const workspaces = app.stateful(Workspace, { state: {} });
app.worker('w', { classes: [workspaces], disk: process.env.DISK });
expectType<'look'>()('look' as keyof ReturnType<typeof workspaces.key>);

class Model extends Stateful {
  gpu = new Resource(async (key) => key.length);
  look() {
    expectType<number>()(this.gpu.amount);
    // @ts-expect-error: the cluster has counted the amount
    this.gpu.amount = 1;
    // @ts-expect-error: an amount has no unit
    new Resource('14GB');
  }
}

app.worker('w', { classes: [app.stateful(Model)], resources: { gpu: 24 } });

class Site extends Stateful {
  web = new Port();
  api = new Port({ grace: '2m' });
  other = { number: 1 };
  override async load() {
    expectType<number>()(this.web.number);
    await this.web.start(['node', 'app.js'], { cwd: '/srv', env: process.env });
    // @ts-expect-error: there is no shell
    await this.web.start('node app.js');
    // @ts-expect-error: the worker chooses the number
    this.web.number = 80;
  }
}

const sites = app.stateful(Site);
app.worker('w', { classes: [sites] });
expectType<string>()(await sites.createUrl('k', 'web', { user: 'ada', ttl: '1d' }));
await sites.createTicket('k', { user: 'ada', ports: ['web', 'api'] });
// @ts-expect-error: the field is no port
sites.createUrl('k', 'other', { user: 'ada' });
// @ts-expect-error: a URL needs a user
sites.createUrl('k', 'web', {});
// @ts-expect-error: the class has no ports
workspaces.createTicket('k', { user: 'ada', ports: ['web'] });

// A result has the type of its toJSON, also if its other members are plain JSON.
declare class Path extends Array<string> {
  toJSON(): string;
}
declare class Files extends Stateful {
  path(): Path;
  entry(): { path: Path; at: Date & { brand: 'time' }; price: { cents: number } & { toJSON(): string } };
}
const files = app.stateful(Files).key('k');
expectType<string>()(await files.path());
expectType<string>()((await files.entry()).path);
expectType<string>()((await files.entry()).at);
expectType<string>()((await files.entry()).price);
