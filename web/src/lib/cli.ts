// Builds the command that prints the data of a screen.

// Control characters and invisible characters, except the joiners that emoji and some scripts need.
const hidden = /[\p{Cc}\p{Zl}\p{Zp}]|(?![\u200c\u200d])\p{Cf}/u;

/** Returns text as one word for sh, as Quote of internal/text/shell does. */
export function quote(text: string): string {
  if (/^[\w@%+=:,./-]+$/.test(text)) return text;
  if (!hidden.test(text)) return `'${text.replace(/'/g, `'\\''`)}'`;
  const inner = text.replace(/\n+$/, ''); // the shell removes line breaks at the end of what printf writes
  const octal = (c: string): string => [...new TextEncoder().encode(c)].map((b) => `\\${b.toString(8).padStart(3, '0')}`).join('');
  const written = [...inner].map((c, i) => (hidden.test(c) || c === "'" || (c === '-' && i === 0) ? octal(c) : c === '\\' ? '\\\\' : c === '%' ? '%%' : c)).join('');
  const breaks = text.slice(inner.length);
  return `"$(printf '${written}')"${breaks && `'${breaks}'`}`;
}

/**
 * Returns a command line in which args and flags are data, whatever they contain: cli('run list', [], { status: 'failed' }) returns
 * "limpet run list --status failed". A flag that is true has no value.
 */
export function cli(command: string, args: string[] = [], flags: Record<string, string | true | undefined> = {}): string {
  const set = Object.entries(flags).filter((e) => e[1]).map(([k, v]) => (v === true ? `--${k}` : `--${k}${v?.startsWith('-') ? '=' : ' '}${quote(v ?? '')}`));
  const words = args.map(quote);
  return ['limpet', command, ...(args.some((a) => a.startsWith('-')) ? [...set, '--', ...words] : [...words, ...set])].join(' ');
}
