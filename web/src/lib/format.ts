// Formats numbers and times.

/** A number. The node sends 64-bit numbers as strings. */
type Int64 = string | number;

export const num = (x: Int64 | undefined | null): number => Number(x ?? 0) || 0;

const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
const compact = new Intl.NumberFormat('en', { notation: 'compact', maximumFractionDigits: 1 });

export function count(x: Int64 | undefined | null): string {
  return whole.format(typeof x === 'string' && /^-?\d+$/.test(x) ? BigInt(x) : num(x));
}

/** Formats a count for narrow places. Numbers from 10,000 are shortened, for example to 12.3K. */
export function brief(x: Int64 | undefined | null): string {
  const n = num(x);
  return n < 10_000 ? whole.format(n) : compact.format(n);
}

/** Formats a share. It is 0% only if part is 0, and 100% only if part is the whole. */
export function percent(part: number, all: number): string {
  const share = (part / all) * 100;
  if (part > 0 && share < 0.1) return '<0.1%';
  if (part < all && share > 99) return '>99%';
  return `${part > 0 && share < 10 ? share.toFixed(1) : Math.round(share)}%`;
}

/** Formats a duration with its two largest units, such as 3m 20s. */
export function duration(ms: number): string {
  if (!Number.isFinite(ms)) return '–';
  if (ms < 0) ms = 0;
  if (ms < 1000) return `${Math.round(ms)}ms`;
  if (ms < 9950) return `${(ms / 1000).toFixed(1).replace('.0', '')}s`;
  const s = Math.round(ms / 1000);
  if (s < 60) return `${s}s`;
  const pairs: [number, string, number, string][] = [[86400, 'd', 3600, 'h'], [3600, 'h', 60, 'm'], [60, 'm', 1, 's']];
  for (const [big, b, small, u] of pairs) {
    if (s >= big) {
      const rest = Math.floor((s % big) / small);
      return rest ? `${Math.floor(s / big)}${b} ${rest}${u}` : `${Math.floor(s / big)}${b}`;
    }
  }
  return `${s}s`;
}

/** Like duration, with tenths below 10 ms, because many calls take less than a millisecond. */
export const fineDuration = (ms: number): string => (ms >= 9.95 ? duration(ms) : ms > 0 && ms < 0.05 ? '<0.1ms' : `${Number(ms.toFixed(1))}ms`);

/** Formats a number per second. It is 0 only if nothing has happened. */
export const rate = (n: number): string => (n >= 10 ? brief(n) : String(Number(n.toPrecision(2))));

/** Returns how long ago a time was, in whole seconds, so that the text doesn't flicker. */
export function ago(ms: number, now: number): string {
  if (!ms) return '–';
  const d = Math.max(0, now - ms);
  return d < 1000 ? 'now' : duration(Math.floor(d / 1000) * 1000);
}

export function bytes(x: Int64): string {
  let n = num(x);
  for (const unit of ['B', 'kB', 'MB', 'GB']) {
    if (n < 999.5) return `${n < 10 && unit !== 'B' ? n.toFixed(1) : Math.round(n)} ${unit}`;
    n /= 1000;
  }
  return `${n.toFixed(1)} TB`;
}

const pad = (n: number, width = 2): string => String(n).padStart(width, '0');

/** Formats the time of day, with milliseconds if exact is true. */
export function clock(ms: number, exact = false): string {
  const d = new Date(ms);
  const base = `${pad(d.getHours())}:${pad(d.getMinutes())}:${pad(d.getSeconds())}`;
  return exact ? `${base}.${pad(d.getMilliseconds(), 3)}` : base;
}

export function stamp(ms: number): string {
  if (!ms) return '–';
  const d = new Date(ms);
  return `${d.getFullYear()}-${pad(d.getMonth() + 1)}-${pad(d.getDate())} ${clock(ms)}`;
}

/**
 * Returns the first 18 characters of an id, which are enough to find it. The first 15 only contain the time, so random
 * digits are included.
 */
export const shortId = (id: string): string => (/^[0-9a-f]{8}-/.test(id) ? id.slice(0, 18) : id);

/** Returns the end of the ID of a task run, because its first 24 characters are the same as in the ID of its run. */
export const shortTaskId = (id: string): string => `…${id.slice(-12)}`;

/** Indents JSON. Numbers keep all their digits, which JSON.parse would round. Other text is returned unchanged. */
export function pretty(text: string): string {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|[[\]{},:]|[^\s[\]{},:"]+/g) ?? [];
  const out: string[] = [];
  let depth = 0;
  tokens.forEach((token, i) => {
    const line = (): string => `\n${'  '.repeat(Math.min(depth, 30))}`; // without a limit, deep nesting would need quadratic memory
    if (token === '{' || token === '[') {
      depth++;
      out.push(token, /[\]}]/.test(tokens[i + 1][0]) ? '' : line());
    } else if (token === '}' || token === ']') {
      depth--;
      out.push(/^[[{]$/.test(tokens[i - 1]) ? '' : line(), token);
    } else if (token === ',') out.push(token, line());
    else if (token === ':') out.push(': ');
    else out.push(token[0] === '"' ? JSON.stringify(JSON.parse(token)) : token);
  });
  return out.join('');
}

/** Converts a code to words: PIN_WORKER_FULL becomes "pin worker full". */
export const words = (code: string): string => code.toLowerCase().replace(/_/g, ' ');

export function plural(n: number, one: string, many = `${one}s`): string {
  return `${count(n)} ${n === 1 ? one : many}`;
}

/** Returns a colour number from 0 to 7 for a name. It is always the same for the same name. */
export function hue(name: string): number {
  let h = 2166136261;
  for (let i = 0; i < name.length; i++) h = Math.imul(h ^ name.charCodeAt(i), 16777619);
  return (h >>> 0) % 8;
}

/**
 * Returns the error of a task for people. Some SDKs send JSON. The Python SDK appends the ID of the task run, and marks
 * line breaks within the message with backslashes. The libraries for classes append a line for programs.
 */
export function errorText(text: string): string {
  const unmarked = text.replace(/\n {4}at limpet: code=[\w.-]+ bytes=\d+\+\d+$/, '');
  if (unmarked !== text) return unmarked;
  const metadata = /\s*\{"__hatchet_error_metadata__": ?\{[^{}]*\}\}/g;
  const plain = text.replace(metadata, '');
  if (plain !== text) return plain.replace(/\\+\n/g, '\n');
  try {
    const e = JSON.parse(text) as unknown;
    if (typeof e === 'string') return e || text;
    const { message, error, stack } = (e ?? {}) as Record<string, unknown>;
    const said = [message, error].find((x): x is string => typeof x === 'string' && x !== '');
    if (typeof stack !== 'string' || !stack) return said ?? text;
    return said && !stack.includes(said) ? `${said}\n${stack}` : stack;
  } catch {
    return text;
  }
}
