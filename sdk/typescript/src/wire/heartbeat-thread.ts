import type * as Http2 from 'node:http2';
import type * as Net from 'node:net';
import type * as Tls from 'node:tls';
import type { MessagePort } from 'node:worker_threads';
import type { Dial, Headers } from './connection.js';

/** Target is the node to which the thread sends. */
export interface Target {
  readonly dial: Dial;
  /** Missing while the worker has no stream of assignments. */
  readonly heartbeat?: { readonly headers: Headers; readonly request: Uint8Array };
  /** The headers for each kind of report. */
  readonly reportHeaders: readonly Headers[];
}

/** Message sets the target, or adds or removes a report that has no slot. */
export type Message =
  | { readonly target: Target }
  | { readonly id: number; readonly report?: { readonly kind: number; readonly request: Uint8Array } };

/** Shared is the memory that both threads use. See ReportCopies for the slots. */
export interface Shared {
  /** Count the heartbeats of the main thread, and the checks of its event loop. */
  readonly heartbeats: Int32Array;
  readonly loopChecks: Int32Array;
  readonly ids: Int32Array;
  readonly kinds: Uint8Array;
  readonly lengths: Int32Array;
  readonly requests: Uint8Array;
}

/**
 * standIn sends the heartbeats and the reports that a blocked main thread can't send.
 *
 * Another thread evaluates the text of this function, so it has the same restrictions as `supervise`.
 */
export function standIn(
  load: (name: string) => unknown,
  port: MessagePort,
  shared: Shared,
  heartbeatMs: number,
  checkMs: number,
): void {
  const slotBytes = shared.requests.length / shared.ids.length;
  const withoutSlot = new Map<number, { kind: number; request: Uint8Array }>();
  /** The reports that a node has answered during this block, or may still answer. */
  const sent = new Set<number>();
  let target: Target | undefined;
  let seenHeartbeats = -1;
  let seenChecks = -1;
  let missedChecks = 0;

  const steps = {
    connect({ endpoint, tls }: Dial): Http2.ClientHttp2Session {
      const net = load('node:net') as typeof Net;
      const secure = load('node:tls') as typeof Tls;
      const name = tls?.serverName || endpoint.host;
      const options: Tls.ConnectionOptions = { host: endpoint.ip, port: endpoint.port, ALPNProtocols: ['h2'] };
      options.checkServerIdentity = (_, certificate) => secure.checkServerIdentity(name, certificate);
      if (!net.isIP(name)) options.servername = name;
      const url = tls ? `https://${tls.serverName || endpoint.address}` : `http://${endpoint.address}`;
      const session = (load('node:http2') as typeof Http2).connect(url, {
        createConnection() {
          return tls ? secure.connect(Object.assign(options, tls)) : net.connect(endpoint.port, endpoint.ip);
        },
      });
      setTimeout(() => session.destroy(), heartbeatMs);
      return session.on('error', () => {});
    },

    /** call resolves with false if another try may succeed. */
    call(session: Http2.ClientHttp2Session, headers: Headers, request: Uint8Array): Promise<boolean> {
      const retryable = ['', '1', '4', '10', '14']; // no answer, CANCELLED, DEADLINE_EXCEEDED, ABORTED, UNAVAILABLE
      const prefix = Buffer.alloc(5);
      prefix.writeUInt32BE(request.length, 1);
      return new Promise((resolve) => {
        let status = '';
        const stream = session.request(headers).on('error', () => {});
        ['response', 'trailers'].forEach((event) => {
          stream.on(event, (found: Headers) => {
            status = found['grpc-status'] ?? status;
          });
        });
        stream.on('close', () => resolve(!retryable.includes(status)));
        stream.resume().end(Buffer.concat([prefix, request]));
      });
    },

    sendHeartbeat(): void {
      const count = Atomics.load(shared.heartbeats, 0);
      const isBlocked = count === seenHeartbeats;
      seenHeartbeats = count;
      if (!isBlocked || !target?.heartbeat) return;
      void steps.call(steps.connect(target.dial), target.heartbeat.headers, target.heartbeat.request);
    },

    readReports(): typeof withoutSlot {
      const reports = new Map(withoutSlot);
      for (let slot = 0; slot < shared.ids.length; slot++) {
        const id = Atomics.load(shared.ids, slot);
        if (id === 0 || sent.has(id)) continue;
        const kind = shared.kinds[slot] ?? 0;
        const request = shared.requests.slice(slot * slotBytes, slot * slotBytes + (shared.lengths[slot] ?? 0));
        // The block may have ended meanwhile, and another report may have overwritten a part of this one.
        if (Atomics.load(shared.ids, slot) === id) reports.set(id, { kind, request });
      }
      return reports;
    },

    sendReports(): void {
      const count = Atomics.load(shared.loopChecks, 0);
      missedChecks = count === seenChecks ? missedChecks + 1 : 0;
      seenChecks = count;
      if (missedChecks === 0) sent.clear();
      if (missedChecks < 2 || !target) return; // the timers of the two threads drift, so one miss proves nothing
      const { dial, reportHeaders } = target;
      let session: Http2.ClientHttp2Session | undefined;
      steps.readReports().forEach(({ kind, request }, id) => {
        if (sent.has(id)) return;
        sent.add(id);
        session = session ?? steps.connect(dial);
        void steps.call(session, reportHeaders[kind] ?? {}, request).then((isDone) => isDone || sent.delete(id));
      });
    },
  };

  port.on('message', (message: Message) => {
    if ('target' in message) target = message.target;
    else if (message.report) withoutSlot.set(message.id, message.report);
    else withoutSlot.delete(message.id);
  });
  setInterval(steps.sendHeartbeat, heartbeatMs);
  setInterval(steps.sendReports, checkMs);
}
