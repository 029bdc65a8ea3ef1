import { format } from 'node:util';
import { currentScope } from './scope.js';

function writer(level: 'debug' | 'info' | 'warn' | 'error'): (...values: unknown[]) => void {
  return (...values) => {
    const line = format(...values);
    console[level]('%s', line);
    const scope = currentScope();
    if (scope && !scope.hasEnded) scope.owner?.log?.(level.toUpperCase(), line);
  };
}

/**
 * log prints a line as `console` does. In a running method or hook, it also stores the line with the run, where
 * `limpet key logs` and the dashboard show it. It doesn't wait for the cluster.
 */
export const log = { debug: writer('debug'), info: writer('info'), warn: writer('warn'), error: writer('error') };
