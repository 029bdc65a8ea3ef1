import type { Fields } from './json.js';
import { deletedField } from './nested-defaults.js';

export const maxKeyBytes = 1 << 20;
export const maxFields = 1000;
export const maxLists = 16;
export const maxCallItemBytes = 3 << 20;
export const maxPageItems = 1000;
export const maxSteps = 10_000;
export const maxStepErrors = 1000;
export const maxUnusedSteps = 1000;
export const maxStepValueBytes = 3 << 20;
/** The errors of all ordinary steps of a call share this limit. */
export const maxStepErrorBytes = 1 << 20;
export const maxStepDepth = 8;
export const maxStepStreamedBytes = 2 << 20;
export const maxNoteBytes = 64 << 10;
const nearlyFull = 0.8;
const maxNamedFields = 3;

export function sizeOf(fields: Iterable<readonly [string, string]>): number {
  return [...fields].reduce((sum, [name, json]) => sum + Buffer.byteLength(name) + Buffer.byteLength(json), 0);
}

/** describeLargest names the largest fields of a state that is too large, and those that the code doesn't declare. */
export function describeLargest(stored: Fields, isDeclared: (name: string) => boolean): string {
  const largest = [...stored]
    .filter(([name]) => name !== deletedField)
    .map((field) => ({ name: field[0], bytes: sizeOf([field]) }))
    .sort((a, b) => b.bytes - a.bytes || (a.name < b.name ? -1 : 1))
    .slice(0, maxNamedFields);
  const text = `largest fields: ${largest.map(({ name, bytes }) => `state.${name} (${bytes} bytes)`).join(', ')}`;
  const removed = largest.filter(({ name }) => !isDeclared(name)).map(({ name }) => `state.${name}`);
  if (removed.length === 0) return text;
  return (
    `${text}; the code doesn't declare ${removed.join(' and ')}, but a removed field stays stored: ` +
    'to free its room, declare it again, and empty it in a method'
  );
}

/** describeNearlyFull returns a warning if a state with `size` bytes is close to a limit. `title` names the key. */
export function describeNearlyFull(title: string, stored: Fields, size: number): string | undefined {
  const isLarge = size >= nearlyFull * maxKeyBytes;
  if (!isLarge && stored.size < nearlyFull * maxFields) return undefined;
  const usage = isLarge ? `${size} of ${maxKeyBytes} bytes` : `${stored.size} of ${maxFields} top-level fields`;
  const sizes = [...stored].map((field) => ({ name: field[0], bytes: sizeOf([field]) }));
  const { name, bytes } = sizes.reduce((largest, field) => (field.bytes > largest.bytes ? field : largest));
  return (
    `the state of ${title} is nearly full: it has ${usage}, and its largest field is state.${name} with ${bytes} bytes; ` +
    'move a growing list into a StoredList, or remove old data'
  );
}
