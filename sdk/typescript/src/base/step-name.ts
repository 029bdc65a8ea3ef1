import { show } from './options.js';

// The stored name of an inner step has COUNT:NAME and NUL for each outer step, the outermost first, and then its own name.

/** prefixInside returns the start of the stored names of a step's inner steps. */
export function prefixInside({ name, count }: { name: string; count: number }): string {
  const own = name.lastIndexOf('\0') + 1;
  return `${name.slice(0, own)}${count}:${name.slice(own)}\0`;
}

export function ownNameOf(name: string): string {
  return name.slice(name.lastIndexOf('\0') + 1);
}

/** outerStepsOf returns COUNT:NAME for each outer step in a stored name, the outermost first. */
export function outerStepsOf(name: string): string[] {
  return name.split('\0').slice(0, -1);
}

/** showStep returns a stored name for people, such as 'pay' in 'tool' (count 2). */
export function showStep(name: string): string {
  const outer = outerStepsOf(name).map((step) => {
    const count = Number.parseInt(step, 10);
    return show(step.slice(step.indexOf(':') + 1)) + (count > 1 ? ` (count ${count})` : '');
  });
  return [show(ownNameOf(name)), ...outer.reverse()].join(' in ');
}
