// The compiler checks this file; nothing runs it.
import { App, type Call, Stateful } from 'limpet';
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
// @ts-expect-error: the class doesn't extend Stateful
app.stateful(class {});
