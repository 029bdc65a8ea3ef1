import {
  aBoolean,
  anArray,
  aWholeNumber,
  checkOptions,
  invalid,
  isText,
  type Rule,
  toSeconds,
} from './base/options.js';
import type { Definition } from './definition.js';
import { currentScope } from './scope.js';
import type { CreateTicketRequest } from './wire/generated.js';

/** TicketOptions sets the rights of a ticket, which needs `methods` or `watch`. Name is the union of the class's methods. */
export interface TicketOptions<Name = string> {
  /** The user's name or ID, which methods read with `currentUser`. */
  user: string;
  /** Up to 32 methods that the user can call, and whose text the user can see. By default, there are none. */
  methods?: readonly Name[] | undefined;
  /** Lets the user watch the key of a stored class. */
  watch?: boolean | undefined;
  /** The life of the ticket, from '1s' to '1h'. The default is '10m'. */
  ttl?: string | undefined;
  /** The limit for the user's requests about this key at each node, up to 1,000. The default is 10. */
  requestsPerSecond?: number | undefined;
  /** The limit for an argument, up to 1 MiB. The default is 64 KiB. */
  maxArgumentBytes?: number | undefined;
}

/** TicketRequest has the checked options of a ticket. The node replaces each 0 with its default. */
export type TicketRequest = Omit<CreateTicketRequest, 'space'>;

const maxMethods = 32;

export const aUser: Rule = { allowed: 'a text of 1 to 256 bytes without NUL', accepts: (value) => isText(value, 256) };

const ticketRules: Record<keyof TicketOptions, Rule> = {
  user: aUser,
  methods: anArray,
  watch: aBoolean,
  ttl: {
    allowed: "whole seconds from 1s to 1h, such as '90s' or '10m'",
    accepts: (value) => toSeconds(value) >= 1 && toSeconds(value) <= toSeconds('1h'),
  },
  requestsPerSecond: aWholeNumber(1, 1000),
  maxArgumentBytes: aWholeNumber(1, 1 << 20),
};

/** checkTicket throws a TypeError for the first mistake in the key or the options of a ticket. */
export function checkTicket(definition: Definition, key: string, options: TicketOptions<unknown>): TicketRequest {
  const where = `createTicket of ${definition.title}`;
  checkOptions(where, options, ticketRules);
  const { user, watch = false, ttl = '0s', requestsPerSecond = 0, maxArgumentBytes = 0 } = options;
  if (['.', '..', '/'].includes(key)) throw invalid(where, 'key', key, "a key other than '.', '..' and '/'");
  if (user === undefined) throw invalid(where, 'user', user, aUser.allowed);
  const names = definition.methods.map(({ name }) => name);
  const methods = [...new Set(options.methods)].map((name) => {
    if (typeof name === 'string' && names.includes(name)) return name.toLowerCase();
    throw invalid(where, 'a name in methods', name, `one of ${names.join(', ')}`);
  });
  if (methods.length > maxMethods) throw invalid(where, 'methods', options.methods, `at most ${maxMethods} names`);
  if (watch && !definition.stateType) throw invalid(where, 'watch', watch, "false, because the class isn't stored");
  if (!watch && methods.length === 0) throw new TypeError(`${where}: the ticket allows nothing; set methods or watch`);
  return { key, user, methods, watch, ttlMs: toSeconds(ttl) * 1000, requestsPerSecond, maxArgumentBytes };
}

/**
 * currentUser returns the user in the ticket that has started the running method or hook. It returns undefined for a call
 * without a ticket, such as a child or the call of a timer, and in work that has outlived its method.
 */
export function currentUser(): string | undefined {
  const scope = currentScope();
  return scope?.hasEnded ? undefined : scope?.task?.user;
}
