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

/** show formats a value for an error, in one short line. */
export function show(value: unknown): string {
  return inspect(value, { depth: 0, maxArrayLength: 5, maxStringLength: 100, breakLength: Number.POSITIVE_INFINITY });
}

/** checkOptions throws if an option has no rule, or breaks its rule. Options that are undefined count as absent. */
export function checkOptions(where: string, options: unknown, rules: Record<string, Rule>): void {
  if (!isObject(options)) throw invalid(where, 'options', options, 'an object');
  for (const [field, value] of Object.entries(options)) {
    const rule = Object.hasOwn(rules, field) ? rules[field] : undefined;
    if (!rule) throw new TypeError(`${where}: unknown option ${field}; use one of ${Object.keys(rules).join(', ')}`);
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

export const aBoolean: Rule = { allowed: 'true or false', accepts: (value) => typeof value === 'boolean' };

export const anObject: Rule = { allowed: 'an object', accepts: isObject };

export const anArray: Rule = { allowed: 'an array', accepts: Array.isArray };

export const aDuration: Rule = {
  allowed: "a duration from 1s to 7d, such as '90s' or '1h30m'",
  accepts: (value) => toSeconds(value) >= 1 && toSeconds(value) <= toSeconds('7d'),
};

export function aWholeNumber(min: number, max: number): Rule {
  return {
    allowed: `a whole number from ${min} to ${max}`,
    accepts: (value) => typeof value === 'number' && Number.isInteger(value) && value >= min && value <= max,
  };
}
