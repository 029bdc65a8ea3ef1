// The compiler checks this file. It never runs.
import { type CurrentCall, currentCall } from 'limpet';

type Equal<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
const hasType =
  <Expected,>() =>
  <Actual,>(_: Actual, ..._isEqual: Equal<Actual, Expected> extends true ? [] : [never]) => {};

interface Receipt {
  readonly id: string;
  status: 'paid' | 'refused';
  note?: string | undefined;
  lines: readonly { cents: number; range: [number, number] }[];
  refund: Receipt | null;
  pdf: Buffer;
  metadata: Record<string, unknown>;
}
type Json = string | number | boolean | null | Json[] | { [name: string]: Json };
type OrderId = string & { readonly brand: unique symbol };
enum Color {
  Red = 0,
}
declare function make<T>(): Promise<T>;

const call: CurrentCall = currentCall();
hasType<string>()(call.id);
hasType<string | undefined>()(call.user);
hasType<Promise<number>>()(call.run(() => make<number>()));

hasType<string>()(await call.step('s', ({ id }) => id));
hasType<{ key: string }>()(await call.step('s', async ({ id }) => ({ key: id }), { atMostOnce: true }));
hasType<null>()(await call.step('s', async () => {}));
hasType<Receipt>()(await call.step('s', make<Receipt>));
hasType<Receipt[] | null>()(await call.step('s', () => make<Receipt[] | undefined>()));
hasType<Json>()(await call.step('s', () => make<Json>()));
hasType<OrderId>()(await call.step('s', () => make<OrderId>()));
hasType<Color>()(await call.step('s', () => make<Color>()));
hasType<object>()(await call.step('s', () => make<object>()));
hasType<unknown>()(await call.step('s', () => make<unknown>()));
await call.step('s', () => JSON.parse('1'));
await call.step('s', () => make<{ body: ReturnType<typeof JSON.parse> }>());
await call.step('s', () => Promise.reject(new Error('no')));
await call.step('s', async () => (await fetch('')).status);

// @ts-expect-error a Response
await call.step('s', () => fetch(''));
// @ts-expect-error a Response in an async function with a parameter
await call.step('s', async ({ id }) => ({ response: await fetch(id) }));
// @ts-expect-error a Date
await call.step('s', () => new Date());
// @ts-expect-error a Date deep inside
await call.step('s', () => make<{ items: { at?: Date }[] } | null>());
// @ts-expect-error a Map
await call.step('s', () => new Map<string, number>());
// @ts-expect-error a function
await call.step('s', () => () => 1);
// @ts-expect-error a bigint
await call.step('s', () => [1n]);
// @ts-expect-error a promise that nobody has awaited
await call.step('s', () => ({ receipt: make<Receipt>() }));
// @ts-expect-error a promise in place of the function
await call.step('s', make<Receipt>());
await call.step('s', () => 1, { retry: true, independent: true });
