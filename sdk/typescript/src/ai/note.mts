import type { ToolResultPart } from 'ai';
import { isObject } from '../base/options.js';
import { decodeUntyped } from '../base/values.js';
import { codes, StateError } from '../errors.js';
import { putNote } from '../instances/key-note.js';
import type { Scope, Task } from '../scope.js';
import { encodeExactly } from '../state/json.js';
import { maxNoteBytes } from '../state/limits.js';
import { pack, unpack } from './packing.mjs';

// A call that fails or is cancelled stores no turn, although its tools have run. So the key's note records the tools that
// must not run again, and the next call turns these records into turns. A commit deletes the note.

/** TurnRecord describes a turn that isn't stored yet. */
export interface TurnRecord {
  /** The name of the History's field. */
  readonly list: string;
  /** The call's ID, which is the same in all tries of a timer. */
  readonly callId: string;
  readonly runId: string;
  /** The mark of the committed history. The record is outdated once a commit has changed it. See markOf. */
  origin: string;
  /** The mark of the history before this turn, with the changes of its call. `position` applies only to that history. */
  readonly base: string;
  readonly position: number;
  /** The beginning of the turn. If the last turn has this answer, the record continues it. */
  readonly question: { readonly user: { id: string; metadata?: unknown }; readonly answerId: string; text: string };
  readonly decisions: Decision[];
  readonly tools: ToolRecord[];
}

export interface Decision {
  readonly approvalId: string;
  readonly approved: boolean;
  readonly reason?: string | undefined;
}

/** ToolRecord describes a tool call that has begun. */
export interface ToolRecord {
  /** It is the same in each attempt, and unique also if the model uses the ID of a call again. */
  readonly key: string;
  readonly toolCallId: string;
  readonly toolName: string;
  /** True if the turn had the call before this run. */
  readonly isStored: boolean;
  input?: unknown;
  readonly stepId?: string | undefined;
  /** The names of the at-most-once tools that the call has begun. */
  once: string[];
  /** It is missing while the outcome is unknown. */
  outcome?: NotedOutcome | 'large' | undefined;
}

/** NotedOutcome has the result for the model. `shown` has the members of the page's part, if they don't follow from it. */
export interface NotedOutcome {
  readonly result: ToolResultPart['output'];
  readonly shown?: object | undefined;
}

/** A tool begins only if the note has this much room left for its end. */
const endBytes = 4 << 10;
export const removedText = '[This message was removed.]';
const notes = new WeakMap<Scope, Note>();

/** Note is the key's note, as one attempt sees it. */
export class Note {
  /** The records of calls that have ended without a commit, the oldest first. */
  readonly interrupted: TurnRecord[];
  /** The records of this call, also from its earlier attempts. */
  readonly own: TurnRecord[];
  /** Stores the interrupted turns. It is set when that begins. */
  folding: Promise<void> | undefined;
  /** For each History that this attempt has truncated, the number of turns that may remain. */
  readonly maxLengths = new Map<string, number>();
  readonly callId: string;
  readonly runId: string;
  #saved: string | undefined;
  #saving: Promise<unknown> = Promise.resolve();

  static of(scope: Scope): Note {
    const note = notes.get(scope) ?? new Note(scope);
    notes.set(scope, note);
    return note;
  }

  private constructor(private readonly scope: Scope) {
    const { note, callId, runId } = scope.task as Task;
    this.callId = callId ?? runId;
    this.runId = runId;
    const stored = note ? unpack(decodeUntyped(note)) : undefined;
    const records = isObject(stored) && Array.isArray(stored.aiSdk) ? (stored.aiSdk as TurnRecord[]) : [];
    // If another call has built on this call's turn, that turn is over, also for a retry.
    const end = records.map((record) => record.callId === this.callId).lastIndexOf(false) + 1;
    this.interrupted = records.slice(0, end);
    this.own = records.slice(end);
  }

  /** save stores the records. It drops the largest details until they fit, and throws a StateError if that isn't enough. */
  async save(reserveBytes = 0): Promise<void> {
    const saving = this.#saving.then(async () => {
      const json = encodeWithin([...this.interrupted, ...this.own], maxNoteBytes - reserveBytes);
      if (json !== this.#saved) await putNote(this.scope, json);
      this.#saved = json;
    });
    this.#saving = saving.catch(() => {});
    return saving;
  }
}

/** NotePlace connects a History with the note of its key. */
export interface NotePlace {
  readonly note: Note;
  readonly list: string;
  /** Returns the mark of the committed history. It can cost a request. */
  readOrigin(): Promise<string>;
}

/** TurnNote writes the record of one turn. A turn without a noted tool costs no request. */
export class TurnNote {
  readonly #record: TurnRecord;
  #origin: Promise<string> | undefined;

  constructor(
    private readonly place: NotePlace,
    turn: Pick<TurnRecord, 'base' | 'position' | 'question' | 'decisions' | 'tools'>,
  ) {
    const { note, list } = place;
    const earlier = note.own.find((record) => record.list === list && record.base === turn.base);
    this.#record = earlier ?? { ...turn, list, origin: '', callId: note.callId, runId: note.runId };
    this.addDecisions(turn.decisions);
  }

  addDecisions(decisions: readonly Decision[]): void {
    for (const { approvalId, approved, reason } of decisions) {
      if (this.#record.decisions.some((known) => known.approvalId === approvalId)) continue;
      this.#record.decisions.push({ approvalId, approved, reason: reason?.slice(0, 500) });
    }
  }

  /** begin records a tool call. The tool must not begin before this has succeeded. */
  async begin(tool: ToolRecord): Promise<void> {
    const { tools } = await this.#enterRecord();
    const known = tools.some(({ key }) => key === tool.key);
    if (!known) tools.push(tool);
    try {
      await this.place.note.save(endBytes);
    } catch (error) {
      if (!known) tools.splice(tools.indexOf(tool), 1);
      throw error;
    }
  }

  /** end records the outcome of a tool call. If the note is full, the outcome stays unknown. */
  async end(tool: ToolRecord): Promise<void> {
    const { tools } = await this.#enterRecord();
    const index = tools.findIndex(({ key }) => key === tool.key);
    tools[index < 0 ? tools.length : index] = { ...tools[index], ...tool };
    await this.place.note.save().catch((error: unknown) => {
      if (!(error instanceof StateError && error.code === codes.stateLimit)) throw error;
    });
  }

  /** enterRecord adds the record to the note, and returns it. */
  async #enterRecord(): Promise<TurnRecord> {
    const { note, readOrigin } = this.place;
    this.#origin ??= readOrigin();
    this.#record.origin = await this.#origin;
    if (!note.own.includes(this.#record)) note.own.push(this.#record);
    return this.#record;
  }
}

function encode(value: unknown): string {
  return encodeExactly('the note', pack(value));
}

function encodeWithin(records: TurnRecord[], limit: number): string {
  const json = encode({ aiSdk: records });
  let excess = Buffer.byteLength(json) - limit;
  if (excess <= 0) return json;
  const details = records.flatMap(detailsOf).sort((a, b) => b.bytes - a.bytes);
  for (const { bytes, drop } of details) {
    if (excess <= 0 || bytes <= 0) break;
    drop();
    excess -= bytes;
  }
  if (excess <= 0) return encode({ aiSdk: records });
  throw new StateError(
    `the tools of the unfinished turns need more than the ${limit} bytes of the key's note; let the agent call fewer ` +
      'tools with approvals or atMostOnce in one turn',
    codes.stateLimit,
  );
}

/** detailsOf returns the parts of a record that it can do without, each with the bytes that dropping it frees at least. */
function detailsOf({ question, tools }: TurnRecord): { bytes: number; drop: () => void }[] {
  const detail = (value: unknown, drop: () => void) => ({ bytes: Buffer.byteLength(encode(value)) - 64, drop });
  const details = tools.flatMap((tool) => [
    detail(tool.input, () => (tool.input = {})),
    detail(tool.outcome, () => {
      const isError = typeof tool.outcome === 'object' && tool.outcome.result.type.startsWith('error-');
      tool.outcome = isError ? undefined : 'large';
    }),
  ]);
  return [
    ...details,
    detail(question.text, () => (question.text = removedText)),
    detail(question.user.metadata, () => delete question.user.metadata),
  ];
}
