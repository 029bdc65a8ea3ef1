import { existsSync, readFileSync } from 'node:fs';
import { get as getHttp } from 'node:http';
import { get as getHttps } from 'node:https';
import { join } from 'node:path';
import { text as readText } from 'node:stream/consumers';
import { createSecureContext } from 'node:tls';
import { ClusterError, messageOf } from '../errors.js';
import { show } from './options.js';
import { defaultAuthorities, keyFileOf, readPem } from './pem.js';

// The variables of the published SDK come first, then those that begin with LIMPET_, and then the file of a `limpet dev`
// that runs in the current folder.

type Variables = Readonly<Record<string, string | undefined>>;

export interface Tls {
  readonly caFile: string;
  readonly certFile: string;
  readonly keyFile: string;
  readonly serverName: string;
}

/** Settings says where the cluster is, and how to reach it. */
export interface Settings {
  readonly token: string;
  readonly addresses: readonly string[];
  readonly url: string;
  readonly tls: Tls | undefined;
  readonly namespace: string;
  readonly isUnderAgent: boolean;
  readonly logLevel: string | undefined;
  readonly hasHealthServer: boolean;
  readonly disk?: string;
}

const sdk = 'HATCHET_CLIENT_';
const devFile = join('.limpet-dev', 'env');

/** qualify adds the namespace, unless the name begins with it. */
export function qualify({ namespace }: Settings, name: string): string {
  return name.startsWith(namespace) ? name : namespace + name;
}

export function readEnvironment(): Settings {
  const { env } = process;
  // The token of `limpet dev` must not go to an address that the user has set.
  const isSet = [`${sdk}TOKEN`, `${sdk}HOST_PORT`, 'LIMPET_TOKEN', 'LIMPET_ADDR'].some((name) => env[name]?.trim());
  if (isSet || !existsSync(devFile)) return readVariables(env);
  const dev = parseDevFile(readFileSync(devFile, 'utf8'));
  return readVariables(!env.LIMPET_URL || env.LIMPET_URL === dev.LIMPET_URL ? { ...env, ...dev } : env);
}

/** wantsCompanion reads LIMPET_COMPANION, which also applies to settings that don't come from the environment. */
export function wantsCompanion({ isUnderAgent }: Settings): boolean {
  const text = process.env.LIMPET_COMPANION?.trim() ?? '';
  if (/^(0|f|false|n|no|off)$/i.test(text)) return false;
  if (/^(|1|t|true|y|yes|on)$/i.test(text)) return !isUnderAgent;
  throw new ClusterError(`LIMPET_COMPANION is ${show(text)}: must be true or false`);
}

/** defaultDisk reads LIMPET_DISK, which applies to all settings, and overrides the disk of `limpet dev`. */
export function defaultDisk({ disk }: Settings): string | undefined {
  return process.env.LIMPET_DISK?.trim() || disk;
}

/** parseDevFile reads lines of the form NAME=VALUE, in which the value can be in a shell's single quotes. */
export function parseDevFile(text: string): Record<string, string> {
  const lines = [...text.matchAll(/^(\w+)='?(.*?)'?$/gm)];
  return Object.fromEntries(lines.map(([, name, value]) => [name, value?.replaceAll("'\\''", "'")]));
}

export function readVariables(variables: Variables): Settings {
  const get = (...names: string[]) => names.map((name) => variables[name]?.trim()).find(Boolean) ?? '';
  const tokenName = get(`${sdk}TOKEN`) ? `${sdk}TOKEN` : 'LIMPET_TOKEN';
  const token = get(tokenName);
  if (!token) {
    const advice = 'set LIMPET_URL and LIMPET_TOKEN, or run `limpet dev` in this folder';
    throw new ClusterError(`LIMPET_TOKEN is not set, and there is no .limpet-dev/env: ${advice}`);
  }
  const claims = readClaims(token, tokenName);
  if (get('LIMPET_URL') && !/^https?:\/\/[^/]/.test(get('LIMPET_URL'))) {
    throw new ClusterError(`LIMPET_URL is ${show(get('LIMPET_URL'))}: must begin with http:// or https://`);
  }
  const url = (get(`${sdk}API_URL`, 'LIMPET_URL') || claims.server_url || '').replace(/\/+$/, '');
  return {
    token,
    addresses: parseAddresses(get(`${sdk}HOST_PORT`, 'LIMPET_ADDR') || claims.grpc_broadcast_address || ''),
    url,
    // With the token of the published SDK, the default is that SDK's.
    tls: chooseTls(get, tokenName !== 'LIMPET_TOKEN' || url.startsWith('https:')),
    namespace: get(`${sdk}NAMESPACE`).toLowerCase().replace(/[^_]$/, '$&_'),
    isUnderAgent: !!get('LIMPET_AGENT'),
    logLevel: get(`${sdk}LOG_LEVEL`) || undefined,
    hasHealthServer: get(`${sdk}WORKER_HEALTHCHECK_ENABLED`) === 'true',
    disk: get('LIMPET_DISK'),
  };
}

function chooseTls(get: (...names: string[]) => string, isOnByDefault: boolean): Tls | undefined {
  const [strategy, isOn] = [get(`${sdk}TLS_STRATEGY`), get('LIMPET_TLS')];
  if (!['', 'none', 'tls', 'mtls'].includes(strategy)) {
    throw new ClusterError(`${sdk}TLS_STRATEGY is ${show(strategy)}: must be none, tls or mtls`);
  }
  if (!strategy && !/^(|1|0|t|f|true|false)$/i.test(isOn)) {
    throw new ClusterError(`LIMPET_TLS is ${show(isOn)}: must be true or false`);
  }
  const tls = {
    caFile: get(`${sdk}TLS_ROOT_CA_FILE`, 'LIMPET_TLS_CA'),
    certFile: get(`${sdk}TLS_CERT_FILE`, 'LIMPET_TLS_CLIENT_CERT'),
    keyFile: get(`${sdk}TLS_KEY_FILE`, 'LIMPET_TLS_CLIENT_KEY'),
    serverName: get(`${sdk}TLS_SERVER_NAME`, 'LIMPET_TLS_SERVER_NAME'),
  };
  if (strategy) return strategy === 'none' ? undefined : tls;
  return (isOn ? /^[1t]/i.test(isOn) : isOnByDefault || Object.values(tls).some(Boolean)) ? tls : undefined;
}

/** readClaims decodes a token without checking its signature. Errors must not quote a token. */
export function readClaims(token: string, field = 'the token'): Variables {
  try {
    const [, claims] = /^[\w-]+\.([\w-]+=*)\.[\w-]*=*$/.exec(token) ?? [];
    return { ...JSON.parse(Buffer.from(claims ?? '', 'base64url').toString()) };
  } catch {
    throw new ClusterError(`${field} is malformed: must be a token from \`limpet token create\``);
  }
}

/** parseAddresses parses host:port, or a list with commas, with an optional scheme of gRPC. */
export function parseAddresses(text: string): string[] {
  const listed = text.trim().replace(/^(ipv4:|ipv6:|dns:(\/\/[^/]*\/)?)(?!\d+$)/, '');
  const addresses = listed.split(',').map((address) => address.trim());
  try {
    for (const address of listed ? addresses.filter(Boolean) : ['']) splitAddress(address);
  } catch {
    throw new ClusterError(`the gRPC address is ${show(text)}: must be host:port; set it in LIMPET_ADDR`);
  }
  return addresses.filter(Boolean);
}

export function splitAddress(address: string): { host: string; port: number } {
  const [, ipv6, name, port = '443'] = /^(?:\[([^\]]+)\]|([^:/\s]+))(?::(\d{1,5}))?$/.exec(address) ?? [];
  const host = ipv6 ?? name;
  if (!host || Number(port) > 65535) throw new Error('must be host:port');
  return { host, port: Number(port) };
}

/** readTls returns the contents of the files, as options of a connection. */
export function readTls({ caFile, certFile, keyFile, serverName }: Tls) {
  const read = (file: string) => (file ? readPem(file) : undefined);
  try {
    const files = { ca: read(caFile), cert: read(certFile), key: read(keyFileOf({ certFile, keyFile })) };
    createSecureContext(files);
    return { ...files, ca: files.ca ?? defaultAuthorities(), serverName };
  } catch (error) {
    const names = [caFile, certFile, keyFile].filter(Boolean).join(', ');
    throw new ClusterError(`can't use the TLS files ${names}: ${messageOf(error)}`);
  }
}

/** getOverHttp returns the body of a successful answer. */
export function getOverHttp(url: string, { token, tls }: Settings): Promise<string> {
  const options = { ...(tls && readTls(tls)), headers: { authorization: `Bearer ${token}` }, agent: false };
  return new Promise((resolve, reject) => {
    const get = url.startsWith('https:') ? getHttps : getHttp;
    get(url, { ...options, signal: AbortSignal.timeout(2000) }, (answer) => {
      const check = (body: string) => (answer.statusCode === 200 ? resolve(body) : reject(new Error(body)));
      readText(answer).then(check, reject);
    }).on('error', reject);
  });
}
