export interface Log {
  info(message: string): unknown;
  warn(message: string): unknown;
  error(message: string): unknown;
}

const levels = ['DEBUG', 'INFO', 'WARN', 'ERROR', 'OFF'];

/** createLog returns a log that prints the messages from the given level on. */
export function createLog(lowest = 'INFO'): Log {
  const printer = (level: string) => (message: string) => {
    if (levels.indexOf(level) < levels.indexOf(lowest.toUpperCase())) return;
    console[level === 'INFO' ? 'log' : 'error'](`${new Date().toISOString()} ${level} limpet: ${message}`);
  };
  return { info: printer('INFO'), warn: printer('WARN'), error: printer('ERROR') };
}

const warned = new Set<string>();

export function warnOnce(log: Pick<Log, 'warn'>, message: string): void {
  if (warned.has(message)) return;
  if (warned.size >= 100) warned.clear();
  warned.add(message);
  log.warn(message);
}
