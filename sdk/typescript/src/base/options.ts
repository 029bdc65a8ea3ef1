import { inspect } from 'node:util';

/** Rule describes the allowed values of an option. */
export interface Rule {
  allowed: string;
  accepts(value: unknown): boolean;
}

/** invalid returns the error for a wrong value. `where` is the class, method or function that has the field. */
export function invalid(where: string, field: string, value: unknown, allowed: string): TypeError {
  return new TypeError(`${where}: ${field} is ${show(value)}: must be ${allowed}`);
}

/** oneOf describes the allowed names of methods. */
export function oneOf(names: readonly string[]): string {
  return names.length > 0 ? `one of ${names.join(', ')}` : 'absent, because the class has no methods';
}

/** show formats a value for an error, in one short line. */
export function show(value: unknown): string {
  return inspect(value, { depth: 0, maxArrayLength: 5, maxStringLength: 100, breakLength: Number.POSITIVE_INFINITY });
}

/** checkOptions throws if an option has no rule, or breaks its rule. Options that are undefined count as absent. */
export function checkOptions(where: string, options: unknown, rules: Record<string, Rule>): void {
  if (!isObject(options)) throw invalid(where, 'options', options, 'an object');
  for (const [field, value] of Object.entries(options)) {
    const rule = Object.hasOwn(rules, field) ? rules[field] : undefined;
    if (!rule) {
      const names = Object.keys(rules);
      const advice = names.length === 1 ? 'the only option is' : 'use one of';
      throw new TypeError(`${where}: unknown option ${field}; ${advice} ${names.join(', ')}`);
    }
    if (value !== undefined && !rule.accepts(value)) throw invalid(where, field, value, rule.allowed);
  }
}

export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

/** toSeconds converts a duration such as '1h30m'. It returns NaN for any other value. */
export function toSeconds(duration: unknown): number {
  const match = typeof duration === 'string' && /^(?:(\d+)d)?(?:(\d+)h)?(?:(\d+)m)?(?:(\d+)s)?$/.exec(duration);
  if (!match) return Number.NaN;
  return [86_400, 3600, 60, 1].reduce((sum, unit, i) => sum + unit * Number(match[i + 1] ?? 0), 0);
}

const delayPattern = new RegExp(
  `^${['d', 'h', 'm', 's', 'ms'].map((unit) => `(?:(\\d+(?:\\.\\d+)?)${unit})?`).join('')}$`,
);

/** toMilliseconds is like toSeconds, but also accepts parts of a second, as in '1s500ms' or '1.5s'. It rounds them. */
export function toMilliseconds(duration: unknown): number {
  const match = typeof duration === 'string' && duration !== '' && delayPattern.exec(duration);
  if (!match) return Number.NaN;
  return Math.round(
    [86_400_000, 3_600_000, 60_000, 1000, 1].reduce((sum, unit, i) => sum + unit * Number(match[i + 1] ?? 0), 0),
  );
}

export function isText(value: unknown, maxBytes: number): value is string {
  return typeof value === 'string' && /^[^\p{Cs}\0]+$/u.test(value) && Buffer.byteLength(value) <= maxBytes;
}

/** maxStoredDays limits the delay of a timer, and the time for which a key is kept. */
export const maxStoredDays = 3650;

export const aBoolean: Rule = { allowed: 'true or false', accepts: (value) => typeof value === 'boolean' };

export const anObject: Rule = { allowed: 'an object', accepts: isObject };

export const aSignal: Rule = { allowed: 'an AbortSignal', accepts: (value) => value instanceof AbortSignal };

export const anArray: Rule = { allowed: 'an array', accepts: Array.isArray };

export const aCount: Rule = { ...aWholeNumber(0, Number.MAX_SAFE_INTEGER), allowed: 'a whole number, at least 0' };

export const aStoredName: Rule = {
  allowed: 'a text of 1 to 256 bytes without NUL',
  accepts: (value) => isText(value, 256),
};

export const aDuration = aDurationUpTo(7);

export function aDurationUpTo(days: number): Rule {
  return {
    allowed: `whole seconds from 1s to ${days}d, such as '90s' or '1h30m'`,
    accepts: (value) => toSeconds(value) >= 1 && toSeconds(value) <= toSeconds(`${days}d`),
  };
}

export const aDelay: Rule = {
  allowed: `a duration from 0s to ${maxStoredDays}d, such as '500ms' or '1h30m'`,
  accepts: (value) => toMilliseconds(value) <= toMilliseconds(`${maxStoredDays}d`),
};

export function aWholeNumber(min: number, max: number): Rule {
  return {
    allowed: `a whole number from ${min} to ${max}`,
    accepts: (value) => typeof value === 'number' && Number.isInteger(value) && value >= min && value <= max,
  };
}

/** stopSignals are the signals on which workers stop. */
export const stopSignals = ['SIGTERM', 'SIGINT'] as const;
