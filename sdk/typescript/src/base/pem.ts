import { readdirSync, readFileSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import * as tls from 'node:tls';

// Reads certificates and keys in all forms that nodes accept.

const [integer, octets, sequence] = [0x02, 0x04, 0x30]; // tags of DER
/** A key begins with its version. The tag of the next field shows its format. */
const keyLabels: Record<number, string> = { [integer]: 'RSA PRIVATE KEY', [octets]: 'EC PRIVATE KEY' };
const systemFiles = [
  '/etc/ssl/certs/ca-certificates.crt',
  '/etc/pki/tls/certs/ca-bundle.crt',
  '/etc/ssl/ca-bundle.pem',
  '/etc/ssl/cert.pem',
];

/** readPem returns the content of a file as PEM. It converts DER, Windows text and indented text. */
export function readPem(file: string): string {
  const data = readFileSync(file);
  if (data[0] === sequence && !data.includes('-----BEGIN')) return fromDer(data);
  if (data[0] === 0xfe) data.swap16(); // the byte order mark of UTF-16
  return data.toString(data[0] === 0xff ? 'utf16le' : 'utf8').replace(/^[\ufeff \t]+/gm, '');
}

/** keyFileOf returns the file with the client's key, which can be the certificate's file, or '' if there is no key. */
export function keyFileOf({ certFile, keyFile }: { certFile: string; keyFile: string }): string {
  if (keyFile || !certFile) return keyFile;
  return ifReadable(() => [readPem(certFile)])[0]?.includes('PRIVATE KEY-----') ? certFile : '';
}

/** fromDer converts certificates or a key. */
function fromDer(data: Buffer): string {
  if (data.length < 2) return '';
  const lengthBytes = Math.max(0, data.readUInt8(1) - 0x80);
  const start = 2 + lengthBytes;
  const end = start + (lengthBytes ? data.readUIntBE(2, lengthBytes) : data.readUInt8(1));
  const label = data[start] === integer ? (keyLabels[data.readUInt8(start + 3)] ?? 'PRIVATE KEY') : 'CERTIFICATE';
  const lines = data.toString('base64', 0, end).replace(/.{1,64}/g, '$&\n');
  return `-----BEGIN ${label}-----\n${lines}-----END ${label}-----\n${fromDer(data.subarray(end))}`;
}

const { getCACertificates } = tls as { getCACertificates?: (store: string) => string[] }; // since Node.js 22.15

/** Reading the authorities blocks the thread for tens of milliseconds, so it happens once, as in Go and in Node.js itself. */
let systemAuthorities: string[] | undefined;

/** defaultAuthorities returns the authorities of Node.js and of the system, or undefined if a flag of Node.js chooses them. */
export function defaultAuthorities(): string[] | undefined {
  if (/use[-_](bundled|openssl|system)[-_]ca/.test(`${process.env.NODE_OPTIONS} ${process.execArgv}`)) return undefined;
  systemAuthorities ??= readAuthorities();
  return systemAuthorities;
}

/** authoritiesInUse is like defaultAuthorities, but also returns the choice of a flag if Node.js reveals it. */
export function authoritiesInUse(): string[] {
  return defaultAuthorities() ?? getCACertificates?.('default') ?? [];
}

function readAuthorities(): string[] {
  const { NODE_EXTRA_CA_CERTS = '', SSL_CERT_FILE, SSL_CERT_DIR = '' } = process.env;
  const files = [
    NODE_EXTRA_CA_CERTS,
    ...(SSL_CERT_FILE ? [SSL_CERT_FILE] : systemFiles),
    ...SSL_CERT_DIR.split(delimiter).flatMap((folder) =>
      ifReadable(() => readdirSync(folder).map((name) => join(folder, name))),
    ),
  ];
  const all = [
    ...(getCACertificates ? [...getCACertificates('default'), ...getCACertificates('system')] : tls.rootCertificates),
    ...files.flatMap((file) =>
      ifReadable(() => readPem(file).match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? []),
    ),
  ];
  // Most authorities are in several lists, and parsing them is slow.
  return [...new Map(all.map((text) => [text.replace(/\s/g, ''), text])).values()];
}

function ifReadable(read: () => string[]): string[] {
  try {
    return read();
  } catch {
    return [];
  }
}
