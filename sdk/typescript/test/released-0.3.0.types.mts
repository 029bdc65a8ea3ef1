// The types that release 0.3.0 has added. Every later release must compile with this file, so never change it. Nothing
// runs it. Methods are written as properties, because the compiler then checks their parameters strictly.
// The client for browsers has no new types in this release.
import type * as limpet from 'limpet';
import type * as testing from 'limpet/testing';

/** Offers compiles if a value of the library can be used like the released one. It may have more members. */
type Offers<Now extends Released, Released> = Now;

/** Accepts compiles if the library still has each released option, and accepts its values. New options must be optional. */
type Accepts<Now, Released extends Now & Record<Exclude<keyof Released, keyof Now>, never>> = Released;

interface Memory {
  title: string;
}

interface Message {
  text: string;
}

interface Chat extends limpet.Stored<Memory> {
  messages: limpet.StoredList<Message>;
  numbers: limpet.StoredList<number>;
  say(text: string): number;
}

interface StoredList<Item> extends AsyncIterable<Item> {
  readonly length: number;
  append: (item: Item) => void;
  extend: (items: Item[] | Set<Item> | Generator<Item>) => void;
  clear: () => void;
  last: (n: number) => Promise<Item[]>;
  read: (start: number, limit: number) => Promise<Item[]>;
}

interface StoredClassOptions {
  state: Memory;
  lists?: { messages?: limpet.Schema<Message>; numbers?: limpet.Schema<number> };
}

interface ReadListOptions {
  start?: number | undefined;
  limit?: number | undefined;
}

interface ListPage<Item> {
  items: Item[];
  length: number;
  generation: string;
}

type ReadList<Name, Item> = (key: string | number, name: Name, options?: ReadListOptions) => Promise<ListPage<Item>>;

export function readLists(
  chats: limpet.StoredClass<Chat>,
): [ReadList<'messages', Message>, ReadList<'numbers', number>] {
  return [(key, name, options) => chats.readList(key, name, options), (key, name) => chats.readList(key, name)];
}

interface StepOptions {
  atMostOnce?: boolean | undefined;
}

type StepResults = [Promise<number>, Promise<Message>, Promise<null>, Promise<string | null>];

export function takeSteps(step: typeof limpet.step, options: StepOptions, text: string | undefined): StepResults {
  return [
    step('a', () => 1),
    step('b', async () => ({ text: '' }), options),
    step('c', () => {}),
    step('d', () => text),
  ];
}

interface StepInterrupted extends limpet.NonRetryableError {
  code: string;
  stepName: string;
  stepId: string;
}

interface KillOptions {
  count?: number | undefined;
  stored?: boolean | undefined;
}

export type Checks = [
  Accepts<limpet.ClassOptions<Chat>, StoredClassOptions>,
  Accepts<limpet.ReadListOptions, ReadListOptions>,
  Accepts<limpet.StepOptions, StepOptions>,
  Accepts<NonNullable<Parameters<testing.FakeCluster['killWorkerAfterStep']>[1]>, KillOptions>,
  Offers<typeof limpet.StoredList<Message>, new () => StoredList<Message>>,
  Offers<limpet.ListPage<Message>, ListPage<Message>>,
  Offers<limpet.StoredClass<Chat>, { deleteKey: (key: string | number) => Promise<boolean> }>,
  Offers<limpet.Caller<Chat>, { say: (text: string) => Promise<number> }>,
  Offers<typeof limpet.stepId, () => string>,
  Offers<typeof limpet.currentCallId, () => string>,
  Offers<typeof limpet.StepInterrupted, new (stepName: string, stepId: string) => StepInterrupted>,
  Offers<testing.FakeCluster, { killWorkerAfterStep: (name?: string, options?: KillOptions) => void }>,
];
