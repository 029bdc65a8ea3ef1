import { randomUUID } from 'node:crypto';
import { show } from '../base/options.js';
import { untilAborted } from '../base/waiting.js';
import type { Definition } from '../definition.js';
import { ClusterError } from '../errors.js';
import { emptyItem, type ItemSink, itemKinds, type WatchRequest } from '../watch.js';
import type { Commit, WatchItem } from '../wire/generated.js';
import type { FakeCall } from './fake-call.js';

const maxEvents = 1000;
const maxBytes = 1 << 20;
const maxAgeMs = 3_600_000;

/** FakeEvents has the events and the watchers of one key of a FakeCluster, with the limits of a real cluster. */
export class FakeEvents {
  readonly #key = randomUUID();
  #streams = 0;
  /** True if the stream began without data. Then its cursor with the index 0 fits any later stream. */
  #isOpen = true;
  /** The open cursor of a call that has begun a stream fits only that stream. */
  readonly #begunStreams = new Map<string, string>();
  /** True if the key has state or timers. */
  #hasData = false;
  /** The index of the latest event, which may have been removed. */
  #last = 0;
  #kept: { readonly value: string; readonly publishedMs: number }[] = [];
  #keptBytes = 0;
  /** The items of the latest attempt of each running call. */
  readonly #running = new Map<FakeCall, WatchItem[]>();
  readonly #watchers = new Map<ItemSink, WatchRequest>();

  constructor(private readonly clock: { readonly nowMs: number }) {}

  get cursor(): string {
    return `${this.#stream}.${this.#last}`;
  }

  /** commit publishes the events of a completed call. `hasData` says whether the call has left state or timers. */
  commit({ destroy, events }: Commit, hasData: boolean): void {
    this.#hasData = hasData;
    const [hadPosition, stream] = [this.#hasPosition, this.#stream];
    if (destroy && events.length === 0) this.#beginStream();
    else if (destroy) this.#removeEvents();
    for (const value of events) {
      this.#last++;
      this.#kept.push({ value, publishedMs: this.clock.nowMs });
      this.#keptBytes += Buffer.byteLength(value);
      this.#send({ ...emptyItem, kind: itemKinds.event, value, cursor: this.cursor });
    }
    this.removeOldEvents();
    // Without a position, each call gets a cursor of its own.
    if (!this.#hasPosition) this.#streams++;
    else if (!hadPosition) this.#begunStreams.set(stream, this.#stream);
  }

  /** replace ends the stream after a deletion or an import. As in a node, an import counts as an event that is gone. */
  replace({ isImport }: { isImport: boolean }): void {
    this.#hasData = isImport;
    this.#beginStream(isImport ? 1 : 0);
  }

  /** removeOldEvents applies the limits. A key has a position only while it has data or events, so this can begin a stream. */
  removeOldEvents(): void {
    for (let [oldest] = this.#kept; oldest; [oldest] = this.#kept) {
      const fits = this.#kept.length <= maxEvents && this.#keptBytes <= maxBytes;
      if (fits && this.clock.nowMs - oldest.publishedMs < maxAgeMs) break;
      this.#kept.shift();
      this.#keptBytes -= Buffer.byteLength(oldest.value);
    }
    if (this.#hasPosition !== (this.#hasData || this.#kept.length > 0)) this.#beginStream();
  }

  beginAttempt(call: FakeCall): void {
    this.#running.set(call, []);
    this.#sendOfCall(call, { kind: itemKinds.call });
  }

  addChunk(call: FakeCall, text: string, isJson: boolean): void {
    if (text) this.#sendOfCall(call, { kind: itemKinds.chunk, [isJson ? 'value' : 'text']: text });
  }

  dropText(call: FakeCall): void {
    this.#sendOfCall(call, { kind: itemKinds.dropped });
  }

  endCall(call: FakeCall, status: string): void {
    this.#sendOfCall(call, { kind: itemKinds.end, status });
    this.#running.delete(call);
  }

  /** watch sends items to the sink until it is closed, or `stopped` resolves. */
  async watch(request: WatchRequest, sink: ItemSink, stopped: Promise<unknown>): Promise<void> {
    const after = request.after || this.cursor;
    const missed = this.#itemsAfter(request.definition, after);
    const calls = request.withCalls ? [...this.#running.values()].flat() : [];
    sink.add([{ ...emptyItem, kind: itemKinds.start, cursor: after }, ...missed, ...calls]);
    this.#watchers.set(sink, request);
    await untilAborted(stopped, [sink.signal]).finally(() => this.#watchers.delete(sink));
  }

  get #stream(): string {
    return `${this.#key}${this.#isOpen ? '_' : '-'}${this.#streams}`;
  }

  get #hasPosition(): boolean {
    return this.#last > 0 || !this.#isOpen;
  }

  get #resetItem(): WatchItem {
    return { ...emptyItem, kind: itemKinds.reset, cursor: this.cursor };
  }

  #itemsAfter({ title }: Definition, after: string): WatchItem[] {
    const [, stream, digits] = /^(.+)\.(\d+)$/.exec(after) ?? [];
    if (!stream) throw new ClusterError(`can't watch ${title}: after is ${show(after)}: must be a cursor`, 400);
    const [index, removed] = [Number(digits), this.#last - this.#kept.length];
    const isOpen = index === 0 && stream.startsWith(`${this.#key}_`) && !this.#begunStreams.has(stream);
    const fitsStream = isOpen || (this.#begunStreams.get(stream) ?? stream) === this.#stream;
    if (!fitsStream || index < removed || index > this.#last) return [this.#resetItem];
    const cursorOf = (i: number) => `${this.#stream}.${index + i + 1}`;
    return this.#kept
      .slice(index - removed)
      .map(({ value }, i) => ({ ...emptyItem, kind: itemKinds.event, value, cursor: cursorOf(i) }));
  }

  #beginStream(last = 0): void {
    const needsReset = this.#hasPosition || last > 0;
    this.#removeEvents();
    this.#streams++;
    this.#isOpen = !this.#hasData;
    this.#last = last;
    if (needsReset) this.#send(this.#resetItem);
  }

  #removeEvents(): void {
    this.#kept = [];
    this.#keptBytes = 0;
  }

  #sendOfCall(call: FakeCall, fields: Partial<WatchItem>): void {
    const items = this.#running.get(call);
    if (!items) return;
    const item = { ...emptyItem, runId: call.runId, method: call.request.method.name.toLowerCase(), ...fields };
    items.push(item);
    this.#send(item);
  }

  #send(item: WatchItem): void {
    for (const [sink, { withCalls }] of this.#watchers) if (withCalls || !item.runId) sink.add([item]);
  }
}
