import {
  aBoolean,
  aDuration,
  anArray,
  aWholeNumber,
  checkOptions,
  invalid,
  isText,
  oneOf,
  type Rule,
  toSeconds,
} from './base/options.js';
import type { Definition } from './definition.js';
import { aPortName, maxPorts } from './port.js';
import type { CreateTicketRequest, CreateUrlRequest } from './wire/generated.js';

/**
 * TicketOptions sets the rights of a ticket, which needs `methods`, `watch` or `ports`. Name is the union of the class's
 * methods, and PortName the union of its ports.
 */
export interface TicketOptions<Name = string, PortName = never> {
  /** The user's name or ID, which methods read as `currentCall().user`. */
  user: string;
  /** Up to 32 methods that the user can call, and whose text the user can see. By default, there are none. */
  methods?: readonly Name[] | undefined;
  /** Lets the user watch the key of a stored class. */
  watch?: boolean | undefined;
  /** Up to 8 ports that the user can reach under /api/v1/port/. By default, there are none. */
  ports?: readonly PortName[] | undefined;
  /** The life of the ticket, from '1s' to '1h'. The default is '10m'. */
  ttl?: string | undefined;
  /** The limit for the user's requests about this key at each node, up to 1,000. The default is 10. */
  requestsPerSecond?: number | undefined;
  /** The limit for an argument, up to 1 MiB. The default is 64 KiB. */
  maxArgumentBytes?: number | undefined;
}

/** TicketRequest has the checked options of a ticket. The node replaces each 0 with its default. */
export type TicketRequest = Omit<CreateTicketRequest, 'space'>;

export interface UrlOptions {
  /** The user's name or ID, which the server gets in the header Limpet-User. */
  user: string;
  /** The life of the URL and of its connections, from '1s' to '7d'. The default is '12h'. */
  ttl?: string | undefined;
}

/** UrlRequest has the checked options of a URL. */
export type UrlRequest = Omit<CreateUrlRequest, 'space'>;

const maxMethods = 32;

export const aUser: Rule = { allowed: 'a text of 1 to 256 bytes without NUL', accepts: (value) => isText(value, 256) };

const ticketRules: Record<keyof TicketOptions, Rule> = {
  user: aUser,
  methods: anArray,
  watch: aBoolean,
  ports: anArray,
  ttl: {
    allowed: "whole seconds from 1s to 1h, such as '90s' or '10m'",
    accepts: (value) => toSeconds(value) >= 1 && toSeconds(value) <= toSeconds('1h'),
  },
  requestsPerSecond: aWholeNumber(1, 1000),
  maxArgumentBytes: aWholeNumber(1, 1 << 20),
};

/** checkTicket throws a TypeError for the first mistake in the key or the options of a ticket. */
export function checkTicket(
  definition: Definition,
  key: string,
  options: TicketOptions<unknown, unknown>,
): TicketRequest {
  const where = `createTicket of ${definition.title}`;
  checkOptions(where, options, ticketRules);
  const { user, watch = false, ttl = '0s', requestsPerSecond = 0, maxArgumentBytes = 0 } = options;
  checkKeyAndUser(where, key, user);
  const names = definition.methods.map(({ name }) => name);
  const methods = [...new Set(options.methods)].map((name) => {
    if (typeof name === 'string' && names.includes(name)) return name.toLowerCase();
    throw invalid(where, 'a name in methods', name, oneOf(names));
  });
  if (methods.length > maxMethods) throw invalid(where, 'methods', options.methods, `at most ${maxMethods} names`);
  if (watch && !definition.stateType) throw invalid(where, 'watch', watch, "false, because the class isn't stored");
  const ports = [...new Set(options.ports)].map((name) => checkPort(where, 'a name in ports', name));
  if (ports.length > maxPorts) throw invalid(where, 'ports', options.ports, `at most ${maxPorts} names`);
  if (!watch && methods.length + ports.length === 0) {
    throw new TypeError(`${where}: the ticket allows nothing; set methods, watch or ports`);
  }
  return { key, user, methods, watch, ports, ttlMs: toSeconds(ttl) * 1000, requestsPerSecond, maxArgumentBytes };
}

/** checkUrl throws a TypeError for the first mistake in the key, the port or the options of a URL. */
export function checkUrl(definition: Definition, key: string, port: unknown, options: UrlOptions): UrlRequest {
  const where = `createUrl of ${definition.title}`;
  const name = checkPort(where, 'port', port);
  checkOptions(where, options, { user: aUser, ttl: aDuration });
  const { user, ttl = '0s' } = options;
  checkKeyAndUser(where, key, user);
  return { key, port: name, user, ttlMs: toSeconds(ttl) * 1000 };
}

function checkKeyAndUser(where: string, key: string, user: string | undefined): void {
  if (['.', '..', '/'].includes(key)) throw invalid(where, 'key', key, "a key other than '.', '..' and '/'");
  if (user === undefined) throw invalid(where, 'user', user, aUser.allowed);
}

/** checkPort checks only the form of a name, because only an instance shows the ports of its class. */
function checkPort(where: string, field: string, name: unknown): string {
  if (aPortName.accepts(name)) return name as string;
  throw invalid(where, field, name, `the name of a field with a Port: ${aPortName.allowed}`);
}
