// Spans for calls, if the program has set up OpenTelemetry.

interface Span {
  setStatus(status: { code: number }): void;
  recordException(error: unknown): void;
  end(): void;
}

/** Api is the part of the package @opentelemetry/api that the library uses. */
interface Api {
  context: { active(): unknown };
  propagation: {
    inject(context: unknown, carrier: object): void;
    extract(context: unknown, carrier: object): unknown;
  };
  trace: {
    getTracer(name: string): {
      startActiveSpan<T>(name: string, options: object, context: unknown, fn: (span: Span) => T): T;
    };
  };
}

const consumer = 4;
const failed = 2;
let api: Api | null | undefined;

function findApi(): Api | undefined {
  if (api === undefined && Symbol.for('opentelemetry.js.api.1') in globalThis) {
    try {
      api = require('@opentelemetry/api') as Api;
    } catch {
      api = null;
    }
  }
  return api ?? undefined;
}

/** traceMetadata returns the metadata that puts a new run into the current trace. */
export function traceMetadata(): Record<string, string> {
  const metadata = {};
  findApi()?.propagation.inject(api?.context.active(), metadata);
  return metadata;
}

/** withSpan runs an attempt in a span, in the trace of its run. Errors can quote the input of an unrecorded call. */
export function withSpan<T>(
  name: string,
  metadata: object,
  attributes: object,
  isRecorded: boolean,
  fn: () => Promise<T>,
): Promise<T> {
  const found = findApi();
  if (!found) return fn();
  const parent = found.propagation.extract(found.context.active(), metadata);
  return found.trace.getTracer('limpet').startActiveSpan(name, { kind: consumer, attributes }, parent, async (span) => {
    try {
      return await fn();
    } catch (error) {
      if (isRecorded) span.recordException(error);
      span.setStatus({ code: failed });
      throw error;
    } finally {
      span.end();
    }
  });
}
