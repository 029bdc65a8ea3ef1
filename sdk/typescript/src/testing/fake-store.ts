import { randomUUID } from 'node:crypto';
import { show } from '../base/options.js';
import type { Definition } from '../definition.js';
import { type CallError, ClusterError, codes, RetryAfterError, StateError } from '../errors.js';
import type { ItemStore } from '../scope.js';
import { applyChanges } from '../state/changes.js';
import type { Fields } from '../state/json.js';
import type { StoredState } from '../state/key-state.js';
import { maxFields, maxKeyBytes, sizeOf } from '../state/limits.js';
import type { Commit, TimerSetting } from '../wire/generated.js';
import type { FakeCall } from './fake-call.js';
import { FakeEvents } from './fake-events.js';
import { applyListChanges, type FakeList, readItems } from './fake-lists.js';

const maxTimers = 16;
const minPauseMs = 2000;
const maxChosenPauseMs = 24 * 3600 * 1000;
const maxPauseSeconds = 600;
const lastDateMs = 8.64e15;

/** StoredTimer is a timer whose call hasn't completed. */
export interface StoredTimer extends TimerSetting {
  /** The time of the next try. */
  dueMs: number;
  failures: number;
  error?: CallError;
  /** Set while the call is unfinished. */
  call?: FakeCall | undefined;
}

export interface Row extends StoredState {
  readonly definition: Definition;
  readonly key: string;
  readonly lists: readonly FakeList[];
  readonly timers: readonly StoredTimer[];
  readonly expiresMs: number;
  /** The path of the key's folder. */
  readonly folder?: string | undefined;
}

/** FakeStore has the stored keys, their events and the clock of a FakeCluster, with the rules and limits of a real cluster. */
export class FakeStore {
  nowMs = Date.now();
  readonly #rows = new Map<string, Row>();
  readonly #events = new Map<string, FakeEvents>();
  /** The note of each key, and the ID of the call that has stored it. */
  readonly #notes = new Map<string, { readonly json: string; readonly callId: string }>();

  constructor(private readonly onDeletedFolder: (row: Row, path: string, committing?: FakeCall) => void) {}

  get rows(): Row[] {
    return [...this.#rows.values()];
  }

  moveClock(nowMs: number): void {
    this.nowMs = nowMs;
    for (const events of this.#events.values()) events.removeOldEvents();
  }

  /** get returns an empty row for a key without data. */
  get(definition: Definition, key: string): Row {
    return this.#rows.get(`${definition.name}/${key}`) ?? emptyRow(definition, key);
  }

  eventsOf(definition: Definition, key: string): FakeEvents {
    const events = this.#events.get(`${definition.name}/${key}`) ?? new FakeEvents(this);
    this.#events.set(`${definition.name}/${key}`, events);
    return events;
  }

  noteOf(definition: Definition, key: string): string | undefined {
    return this.#notes.get(`${definition.name}/${key}`)?.json;
  }

  putNote({ request: { definition, key }, callId }: FakeCall, json: string): void {
    this.#notes.set(`${definition.name}/${key}`, { json, callId });
  }

  /** itemStoreFor returns the store of an attempt. If a list is gone, a call restarts, and a free run gets an error. */
  itemStoreFor(definition: Definition, key: string, restartCall?: () => void): ItemStore {
    return {
      load: async (request) => {
        const { items, length, generation } = readItems(this.get(definition, key).lists, request);
        const isStale = generation !== request.generation || request.start + request.limit > length;
        if (!isStale || restartCall) return { isStale, items };
        throw new ClusterError(`can't read the list ${show(request.list)}: it was replaced or deleted`, 409);
      },
      cancelAttempt: () => restartCall?.(),
    };
  }

  /** commit applies the commit of a call, or throws a StateError at a limit. */
  commit(call: FakeCall, commit: Commit): void {
    const { definition, key } = call.request;
    const old = commit.destroy ? emptyRow(definition, key) : this.get(definition, key);
    const names = [...commit.cancelledTimers, ...commit.timers.map(({ name }) => name)];
    const kept = old.timers.filter((timer) => timer.call !== call && !names.includes(timer.name));
    const added = commit.timers.map((one) => ({
      ...one,
      callId: randomUUID(),
      dueMs: one.atUnixMs || this.nowMs + one.afterMs,
      failures: 0,
    }));
    const row = {
      ...old,
      version: commit.version || old.version,
      stored: new Map([...applyChanges(old.stored, commit.changes)].sort(([a], [b]) => (a < b ? -1 : 1))), // as a node does
      lists: applyListChanges(old.lists, commit),
      timers: [...kept, ...added],
      expiresMs: commit.isShared ? old.expiresMs : this.nowMs + (commit.keepMs || Number.POSITIVE_INFINITY),
    };
    this.#put(row, call);
    const id = `${definition.name}/${key}`;
    if (commit.destroy || this.#notes.get(id)?.callId === call.callId) this.#notes.delete(id);
    this.eventsOf(definition, key).commit(commit, hasData(row));
  }

  /** replace removes the lists, the timers and the events of a key, and sets its fields. Without fields, it deletes the key. */
  replace(definition: Definition, key: string, stored: Fields): void {
    const imported = stored.size > 0 && { version: randomUUID(), folder: this.get(definition, key).folder };
    this.#put({ ...emptyRow(definition, key), ...imported, stored });
    this.#notes.delete(`${definition.name}/${key}`);
    this.eventsOf(definition, key).replace({ isImport: stored.size > 0 });
  }

  putFolder(definition: Definition, key: string, folder: string): void {
    const old = this.get(definition, key);
    const keepMs = (definition.keepSeconds ?? Number.POSITIVE_INFINITY) * 1000;
    this.#put({ ...old, folder, expiresMs: hasData(old) ? old.expiresMs : this.nowMs + keepMs });
  }

  /** waitingTimers returns the timers without an unfinished call, the earliest first. */
  waitingTimers(): { row: Row; timer: StoredTimer }[] {
    return this.rows
      .flatMap((row) => row.timers.filter(({ call }) => !call).map((timer) => ({ row, timer })))
      .sort((a, b) => a.timer.dueMs - b.timer.dueMs);
  }

  /** pause counts a call of a timer that has ended without a commit. */
  pause(timer: StoredTimer, error: CallError): void {
    timer.call = undefined;
    timer.error = error;
    const doubledMs = Math.min(2 ** ++timer.failures, maxPauseSeconds) * 1000;
    const pauseMs = error.cause instanceof RetryAfterError ? error.cause.afterMs : doubledMs;
    timer.dueMs = this.nowMs + Math.min(Math.max(pauseMs, minPauseMs), maxChosenPauseMs);
  }

  /** halt stops the tries of a timer until it is set again. */
  halt(timer: StoredTimer, error: CallError): void {
    timer.error = error;
    timer.dueMs = lastDateMs;
  }

  /** put cancels the calls of removed timers, except for the call that commits. */
  #put(row: Row, committing?: FakeCall): void {
    checkLimits(row);
    const { definition, key } = row;
    const old = this.get(definition, key);
    for (const timer of old.timers) {
      if (timer.call !== committing && !row.timers.includes(timer)) void timer.call?.cancel();
    }
    this.#rows.delete(`${definition.name}/${key}`);
    if (hasData(row)) this.#rows.set(`${definition.name}/${key}`, row);
    if (old.folder && !row.folder) this.onDeletedFolder(row, old.folder, committing);
  }
}

export function hasData({ version, timers, folder }: Row): boolean {
  return version !== '' || timers.length > 0 || folder !== undefined;
}

function emptyRow(definition: Definition, key: string): Row {
  return {
    definition,
    key,
    version: '',
    stored: new Map(),
    lists: [],
    timers: [],
    expiresMs: Number.POSITIVE_INFINITY,
  };
}

function checkLimits({ key, stored, timers }: Row): void {
  const size = sizeOf(stored) + sizeOf(timers.map(({ name, argument }) => [name, argument]));
  for (const [count, limit, unit] of [
    [size, maxKeyBytes, 'bytes of state and timers'],
    [stored.size, maxFields, 'top-level fields'],
    [timers.length, maxTimers, 'timers'],
  ] as const) {
    if (count <= limit) continue;
    throw new StateError(
      `the key ${show(key)} would have ${count} ${unit}, but the limit is ${limit}`,
      codes.stateLimit,
    );
  }
}
