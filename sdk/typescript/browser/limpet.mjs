// Limpet's client for browsers. It calls and watches the key that a ticket names.
// This file has no imports and needs no build, so a page can load a copy of it.

/** Nodes send a comment every 15 seconds, so a longer silence means a broken connection. */
const silenceMs = 45_000;
/** Nodes remember an Idempotency-Key for 5 minutes. A later repeat of a request could start a second run. */
const maxRepeatMs = 240_000;
/** Browsers open six HTTP/1.1 connections to a host, for all tabs together. Further calls poll for their results. */
const maxWaitingCalls = 2;
/** How long a node holds a request for a result: of a waiting call (less than silenceMs), and of a polling call. */
const [longWait, shortWait] = ['30s', '500ms'];
/** While a watcher has onStatus, a new call gets its run's ID after firstWait, and one unfinished call is checked every checkMs. */
const [firstWait, checkMs, maxCheckedCalls] = ['1s', 2000, 20];
/** The member of the JSON object that stands for binary data. */
const bytesKey = '$limpet.bytes';

/** @type {Record<number, string>} */
const codesByStatus = {
  401: 'limpet.no_ticket',
  403: 'limpet.forbidden',
  404: 'limpet.not_found',
  408: 'limpet.unavailable',
  413: 'limpet.too_large',
  429: 'limpet.rate_limited',
};
/** The codes of requests that are worth repeating. */
const temporaryCodes = /^limpet\.(unavailable|rate_limited|no_ticket)$/;
/** A watcher also waits for its class, which is unknown until the first worker has registered it. */
const temporaryWatchCodes = /^limpet\.(unavailable|rate_limited|no_ticket|not_found)$/;
/** The codes with which a call in `load` can fail now, and succeed later. */
const temporaryCallCodes = /^limpet\.(not_started|timeout|worker_lost|cancelled|crash)$/;

/**
 * @typedef {object} ConnectOptions
 * @property {number} [retryForMs] How long a call repeats failed requests: 0 to 240,000. The default is two minutes.
 */

/**
 * @typedef {object} CallOptions
 * @property {AbortSignal} [signal] Stops waiting for the call. The call itself continues; `Call.cancel` cancels it.
 * @property {string} [idempotencyKey] Within 5 minutes, a user's calls of one method with the same text share one run.
 *   The default is a random text.
 */

/**
 * @typedef {object} AttachOptions
 * @property {boolean} [latestAttempt] Leaves out the text of the attempts that have already ended. A later attempt still
 *   begins with `restart`.
 * @property {AbortSignal} [signal] Stops waiting for the call. The call itself continues.
 */

/**
 * UnfinishedCall is a call that runs or waits.
 * @typedef {object} UnfinishedCall
 * @property {string} runId
 * @property {string} method The name in lower case.
 * @property {boolean} isRunning False while the call waits for its turn, for a worker, or for its next attempt.
 * @property {string} user
 * @property {Date} created
 */

/**
 * Chunk is a piece of streamed text, a streamed value, or the mark of a new attempt or of dropped text.
 * @typedef {object} Chunk
 * @property {string} text
 * @property {any} [value] Present if the method has streamed a JSON value other than a string. The text is then empty.
 * @property {boolean} restart True if the method starts again: discard the earlier text.
 * @property {number} [missing] The number of chunks before this one that were lost, if any.
 * @property {boolean} [dropped] True if the rest of this attempt's text was dropped at a limit. The call goes on.
 */

/**
 * Call is a call that has been started. Iterating it yields its text from the beginning, and throws if the call fails.
 * `result` waits for the result, and `cancel` cancels the call unless it has ended. It rejects with the
 * `httpStatus` 409 if the call has begun a step that runs at most once.
 * @template [Result=any]
 * @typedef {AsyncIterable<Chunk> & {runId: string, result(): Promise<Result>, cancel(): Promise<void>}} Call
 */

/**
 * WatchedCall is the progress of a call that any user or timer has started.
 * @typedef {object} WatchedCall
 * @property {string} runId
 * @property {string} method The name in lower case.
 * @property {'RUNNING' | 'COMPLETED' | 'FAILED' | 'CANCELLED' | ''} status It is empty if the outcome is unknown, as
 *   after a reconnect. A call that still runs is then reported again, with its whole text.
 * @property {string} text All text that the current attempt has streamed.
 * @property {any[]} values All other JSON values that the current attempt has streamed.
 * @property {number} missing The number of lost chunks.
 * @property {boolean} [dropped] True once the rest of the current attempt's text was dropped at a limit.
 */

/**
 * @template [Event=any]
 * @typedef {object} WatchOptions
 * @property {(options: {signal: AbortSignal}) => string | Promise<string>} [load] Loads and shows the state, and returns
 *   the state's cursor. It runs at the start and after each reset. After an error, it runs again, unless the cluster
 *   has refused a request or the method has reported an error with a code of its own.
 * @property {string} [after] Instead of `load`: the cursor after which the events begin. Without both, they begin now.
 * @property {(event: Event, cursor: string) => unknown} [onEvent] Gets each event once and in order. If it returns a
 *   promise, the next event waits for the promise.
 * @property {(call: WatchedCall) => void} [onCall] Runs when a call of one of the ticket's methods starts, streams or ends.
 * @property {boolean} [withText] With false, `onCall` gets only the starts and ends of calls, and no text is downloaded.
 * @property {() => void} [onReset] Runs if events are missing, or the key was deleted, imported or restored.
 * @property {(problem: Error | undefined) => void} [onStatus] Gets the reason whenever an attempt to load or connect has
 *   failed, and undefined when the watcher has connected for the first time or after such a failure. It also gets
 *   the code "limpet.no_worker" if a call of this client waits for a worker, and undefined afterwards. The call goes on.
 * @property {(error: Error) => void} [onError] Gets the error that has ended the watcher: a refusal, a handler's
 *   exception, or a TypeError for a value that would arrive wrong. The default is `console.error`.
 * @property {boolean} [whileHidden] Keeps the connection while the page is hidden. By default, a hidden page leaves the
 *   connection to other tabs, and gets the missed events when it is shown again.
 */

/**
 * @typedef {object} Watcher
 * @property {Promise<void>} ready Resolves when the watcher has connected, so that it gets the events of all later
 *   calls. It rejects if the watcher ends before that.
 * @property {() => void} close Ends the watcher. No handler runs afterwards.
 */

/**
 * @typedef {object} Client
 * @property {<Result = any>(method: string, argument?: unknown, options?: CallOptions) => Promise<Result>} call
 *   Calls a method, and returns its result.
 * @property {<Result = any>(method: string, argument?: unknown, options?: CallOptions) => Promise<Call<Result>>} start
 *   Starts a call, and returns when the cluster has accepted it. Await it to keep several calls in order.
 * @property {(options?: {signal?: AbortSignal}) => Promise<UnfinishedCall[]>} calls
 *   Returns the calls of the ticket's user and methods that run or wait, oldest first.
 * @property {<Result = any>(runId: string, options?: AttachOptions) => Promise<Call<Result>>} attach
 *   Returns a call that the ticket's user has started, for example before the page was reloaded.
 * @property {<Event = any>(options: WatchOptions<Event>) => Watcher} watch
 *   Follows the key's events and calls. It reconnects until it is closed or refused, and waits for a class that no
 *   worker has registered yet.
 */

/** LimpetError reports a failed call, a refused request, or an outage. */
export class LimpetError extends Error {
  /**
   * @param {string} code
   * @param {string} message
   * @param {{runId?: string, httpStatus?: number, retryAfterMs?: number, cause?: unknown}} [details]
   */
  constructor(code, message, details = {}) {
    super(message, details);
    this.name = 'LimpetError';
    /**
     * For a failed call: the code of the method's AppError, or one such as "limpet.timeout" or "limpet.cancelled".
     * For a refusal: "limpet.forbidden", "limpet.not_found", "limpet.too_large", "limpet.bad_request" or
     * "limpet.ticket_changed". After the last repeat of a request: "limpet.unavailable", "limpet.rate_limited" or
     * "limpet.no_ticket"; the call may then have started.
     */
    this.code = code;
    /** The ID of the call's run, if it is known. */
    this.runId = details.runId;
    /** The HTTP status of a refused request. */
    this.httpStatus = details.httpStatus;
    /** The pause that the node has asked for. */
    this.retryAfterMs = details.retryAfterMs;
  }
}

/**
 * Returns a client for the key that the tickets name. It sends nothing before its first use, and needs no cleanup.
 * @param {() => string | Promise<string>} getTicket Gets a new ticket from your backend, always for the same key and user.
 * @param {ConnectOptions} [options]
 * @returns {Client}
 */
export function connect(getTicket, options = {}) {
  if (typeof getTicket !== 'function') {
    // The value could be a ticket, which doesn't belong in a log.
    throw new TypeError(`connect: got a ${typeof getTicket}; pass a function that returns a new ticket`);
  }
  checkOptions('connect', options, { retryForMs: 'number' });
  const { retryForMs = 120_000 } = options;
  if (!(retryForMs >= 0 && retryForMs <= maxRepeatMs)) {
    throw invalid('connect', 'retryForMs', retryForMs, `from 0 to ${maxRepeatMs}`);
  }
  const tickets = new Tickets(getTicket);
  const workerCheck = new WorkerCheck(tickets);
  const calls = new Calls(tickets, workerCheck, retryForMs);
  return {
    call: async (method, argument, options = {}) =>
      outputOf(await calls.finish(await calls.submit(method, argument, options, true), options.signal)),
    start: async (method, argument, options = {}) =>
      calls.follow(await calls.submit(method, argument, options, false), options.signal),
    calls: (options = {}) => calls.list(options),
    attach: (runId, options = {}) => calls.attach(runId, options),
    watch: (options) => new KeyWatcher(tickets, workerCheck, options).start(),
  };
}

/**
 * Ticket is a token with the parts of its claims that the client needs.
 * @typedef {{token: string, url: string, keyPath: string, subject: string, lifeMs: number}} Ticket
 */

/**
 * @param {unknown} text
 * @returns {Ticket}
 */
function parseTicket(text) {
  const token = String(text).trim();
  try {
    const payload = /^[\w-]+\.([\w-]+)\.[\w-]+$/.exec(token)?.[1] ?? '';
    const bytes = fromBase64(payload.replaceAll('-', '+').replaceAll('_', '/'));
    const { url, class: name, key, user, iat, exp } = JSON.parse(new TextDecoder().decode(bytes));
    if (url && name && key && exp >= iat) {
      const keyPath = `${encodeURIComponent(name)}/${encodeURIComponent(key)}`;
      return { token, url, keyPath, subject: JSON.stringify({ class: name, key, user }), lifeMs: (exp - iat) * 1000 };
    }
  } catch {
    // The error below is more useful than the decoder's.
  }
  const shown = token.includes('eyJ') ? 'more than a ticket, such as the JSON around it' : show(text);
  throw new Error(`it has returned ${shown}, and must return only the ticket`);
}

/** Tickets keeps the current ticket of a client. All requests share one renewal. */
class Tickets {
  #getTicket;
  /** @type {Ticket | undefined} */
  #current;
  /** The age of the current ticket. It is measured here, because the browser's clock can be wrong. */
  #ageMs = () => 0;
  /** @type {Promise<Ticket> | undefined} */
  #renewal;
  /** @type {string | undefined} */
  #subject;

  /** @param {() => string | Promise<string>} getTicket */
  constructor(getTicket) {
    this.#getTicket = getTicket;
  }

  /** Returns the current ticket, or a new one after two thirds of its life. */
  async get() {
    if (this.#current && this.#ageMs() < (this.#current.lifeMs * 2) / 3) return this.#current;
    this.#renewal ??= this.#renew().finally(() => {
      this.#renewal = undefined;
    });
    return this.#renewal;
  }

  /** @param {Ticket} ticket */
  discard(ticket) {
    if (ticket === this.#current) this.#current = undefined;
  }

  async #renew() {
    const ageMs = stopwatch();
    let ticket;
    try {
      ticket = parseTicket(await unlessSilent(Promise.resolve(this.#getTicket()), new AbortController()));
    } catch (cause) {
      throw new LimpetError('limpet.no_ticket', `the ticket function has failed: ${messageOf(cause)}`, { cause });
    }
    // With another key or user, a repeated request would start a second run, and a cursor would mean nothing.
    this.#subject ??= ticket.subject;
    if (ticket.subject !== this.#subject) {
      const message = `the new ticket is for ${ticket.subject}, but the first one was for ${this.#subject}; connect again`;
      throw new LimpetError('limpet.ticket_changed', message);
    }
    this.#current = ticket;
    this.#ageMs = ageMs;
    return ticket;
  }
}

/**
 * Route is a request without its ticket. In the path, {key} stands for the ticket's class and key.
 * @typedef {{method: string, path: string, headers?: Record<string, string>, body?: string}} Route
 */

/**
 * Sends one request. It yields the server-sent events of the answer, or the JSON of a call's state or of a list of calls
 * as the event "result". It never ends normally: it throws a LimpetError, also at the end of the answer, or the reason of the signal.
 * @param {Tickets} tickets
 * @param {Route} route
 * @param {AbortSignal | undefined} signal
 * @returns {AsyncGenerator<{event: string, id: string, data: any}, never>}
 */
async function* send(tickets, { method, path, headers, body }, signal) {
  signal?.throwIfAborted();
  const ticket = await unlessAborted(tickets.get(), signal);
  const request = new AbortController();
  const abort = () => request.abort();
  signal?.addEventListener('abort', abort);
  try {
    signal?.throwIfAborted();
    const sent = fetch(`${ticket.url}/api/v1/${path.replace('{key}', ticket.keyPath)}`, {
      method,
      body: body ?? null,
      headers: { ...headers, Authorization: `Bearer ${ticket.token}` },
      credentials: 'omit',
      // Chromium's cache makes equal GET requests of several tabs wait for each other.
      cache: method === 'GET' ? 'no-store' : 'default',
      signal: request.signal,
    });
    const response = await unlessSilent(sent, request);
    const texts = readText(response, request);
    if (response.ok && response.headers.get('Content-Type')?.startsWith('text/event-stream')) {
      for await (const event of parseEvents(texts)) {
        signal?.throwIfAborted();
        yield event;
      }
    } else {
      let text = '';
      for await (const part of texts) text += part;
      const data = parseOrUndefined(text);
      if (response.status === 401) tickets.discard(ticket);
      const isAnswer = (data?.run_id && data.status) || (response.ok && Array.isArray(data?.calls));
      if (!isAnswer) throw refusalOf(response, data?.errors?.[0]?.description ?? show(text));
      yield { event: 'result', id: '', data };
    }
    throw new LimpetError('limpet.unavailable', 'the stream has ended early');
  } catch (cause) {
    signal?.throwIfAborted();
    if (cause instanceof LimpetError) throw cause;
    // Browsers report a refused origin like a network error.
    const advice = request.signal.aborted
      ? 'check the network; without HTTP/2, a browser also opens only six connections for all its tabs'
      : "check the network, and that the nodes' setting browser-origins has this page's origin";
    const message = `the request to ${ticket.url} has failed (${messageOf(cause)}); ${advice}`;
    throw new LimpetError('limpet.unavailable', message, { cause });
  } finally {
    signal?.removeEventListener('abort', abort);
    abort();
  }
}

/**
 * @param {Response} response
 * @param {string} description
 */
function refusalOf({ status, headers }, description) {
  const code = codesByStatus[status] ?? (status >= 400 && status < 500 ? 'limpet.bad_request' : 'limpet.unavailable');
  const retryAfterMs = Number(headers.get('Retry-After')) * 1000;
  const details = { httpStatus: status, ...(retryAfterMs > 0 && { retryAfterMs }) };
  return new LimpetError(code, `${description} (status ${status})`, details);
}

/**
 * @param {Response} response
 * @param {AbortController} request
 */
async function* readText(response, request) {
  const reader = response.body?.getReader();
  const decoder = new TextDecoder();
  while (reader) {
    const { done, value } = await unlessSilent(reader.read(), request);
    if (done) return;
    yield decoder.decode(value, { stream: true });
  }
}

/**
 * Yields the complete server-sent events in a text, with their data parsed as JSON.
 * @param {AsyncIterable<string>} texts
 */
async function* parseEvents(texts) {
  let rest = '';
  /** @type {Map<string, string>} */
  const fields = new Map();
  for await (const text of texts) {
    const lines = (rest + text).split(/\r?\n/);
    rest = lines.pop() ?? '';
    for (const line of lines) {
      const [, name = '', value = ''] = /^([^:]*):? ?(.*)$/s.exec(line) ?? [];
      const data = fields.get('data');
      fields.set(name, name === 'data' && data ? `${data}\n${value}` : value);
      if (line) continue;
      if (data) yield { event: fields.get('event') || 'message', id: fields.get('id') ?? '', data: parseJson(data) };
      fields.clear();
    }
  }
}

/** Backoff spaces the repeats of a request, and ends them after an outage of limitMs. */
class Backoff {
  #limitMs;
  #failures = 0;
  #hasConnected = false;
  #attemptMs = stopwatch();
  /** @type {(() => number) | undefined} */
  #outageMs;

  /** @param {number} limitMs */
  constructor(limitMs) {
    this.#limitMs = limitMs;
  }

  /** Records that a stream works. Its end is no outage, because each stream ends with its ticket. */
  markConnected() {
    this.#hasConnected = true;
  }

  /**
   * Waits until the next attempt is due. It throws the error instead if the outage would then have lasted too long.
   * @param {Error} error
   * @param {AbortSignal | undefined} signal
   */
  async pause(error, signal) {
    // Streams that end right after their start get growing pauses too.
    if (this.#hasConnected && this.#attemptMs() > 1000) this.#failures = 0;
    // A request that waits for a result gets status 401 when its ticket expires, which is no outage either.
    const hasExpired = this.#failures === 0 && error instanceof LimpetError && error.httpStatus === 401;
    this.#outageMs = this.#hasConnected || hasExpired ? undefined : (this.#outageMs ?? stopwatch());
    this.#hasConnected = false;
    const askedMs = (error instanceof LimpetError && error.retryAfterMs) || 0;
    const pauseMs = askedMs + jitter(Math.min(100 * 2 ** this.#failures++, 10_000));
    if (this.#outageMs && this.#outageMs() + pauseMs > this.#limitMs) throw error;
    // Otherwise, a mistake in the setup would only show as a page that waits.
    if (this.#failures === 3) console.warn(`limpet: ${error.message}; trying again`);
    await sleep(pauseMs, signal);
    this.#attemptMs = stopwatch();
  }
}

/** @typedef {{run_id: string, status: string, output?: any, base64?: Path[], code?: string, error?: string}} RunState */

/** WorkerCheck finds out whether the calls of a client wait for a worker. Without listeners, it sends no requests. */
class WorkerCheck {
  #tickets;
  /** @type {Set<() => void>} */
  #listeners = new Set();
  /** @type {string[]} The runs that aren't known to have ended. The first is checked next. */
  #runIds = [];
  /** @type {AbortController | undefined} */
  #checking;
  /** @type {LimpetError | undefined} Names a run that waits for a worker. */
  problem;

  /** @param {Tickets} tickets */
  constructor(tickets) {
    this.#tickets = tickets;
  }

  get hasListeners() {
    return this.#listeners.size > 0;
  }

  /**
   * Calls the listener after each change of `problem`, until the returned function is called.
   * @param {() => void} listener
   */
  listen(listener) {
    this.#listeners.add(listener);
    this.#startOrStop();
    return () => {
      this.#listeners.delete(listener);
      this.#startOrStop();
    };
  }

  /** @param {RunState} run */
  track(run) {
    if (hasEnded(run)) return this.#forget(run.run_id);
    this.#runIds = [...new Set([run.run_id, ...this.#runIds])].slice(0, maxCheckedCalls);
    this.#startOrStop();
  }

  /** @param {string} runId */
  #forget(runId) {
    this.#runIds = this.#runIds.filter((other) => other !== runId);
    if (this.problem?.runId === runId) this.#setProblem(undefined);
    this.#startOrStop();
  }

  #startOrStop() {
    if (!this.hasListeners || this.#runIds.length === 0) {
      this.#checking?.abort();
      this.#checking = undefined;
      this.#setProblem(undefined);
    } else if (!this.#checking) {
      this.#checking = new AbortController();
      void this.#checkUntil(this.#checking.signal);
    }
  }

  /** @param {AbortSignal} signal */
  async #checkUntil(signal) {
    while (!signal.aborted) {
      await sleep(checkMs, signal).catch(() => {});
      const runId = this.problem?.runId ?? this.#runIds[0];
      if (runId && !signal.aborted) await this.#check(runId, signal);
    }
  }

  /**
   * @param {string} runId
   * @param {AbortSignal} signal
   */
  async #check(runId, signal) {
    this.#runIds = [...this.#runIds.filter((other) => other !== runId), runId];
    try {
      for await (const { data } of send(this.#tickets, { method: 'GET', path: `calls/${runId}?wait=0s` }, signal)) {
        if (hasEnded(data) || !this.#runIds.includes(runId)) return this.#forget(runId);
        if (!data.waits_for_worker) return this.#setProblem(undefined);
        return this.#setProblem(new LimpetError('limpet.no_worker', 'a call is waiting for a worker', { runId }));
      }
    } catch (error) {
      // The call and the watcher report their own failures.
      if (error instanceof LimpetError && !temporaryCodes.test(error.code)) this.#forget(runId);
    }
  }

  /** @param {LimpetError | undefined} problem */
  #setProblem(problem) {
    if (problem?.runId === this.problem?.runId) return;
    this.problem = problem;
    for (const listener of [...this.#listeners]) listener();
  }
}

/** Calls sends the requests about the calls of a client. */
class Calls {
  #tickets;
  #workerCheck;
  #retryForMs;
  /** The number of requests that hold a connection until a call ends. */
  #waiting = 0;

  /**
   * @param {Tickets} tickets
   * @param {WorkerCheck} workerCheck
   * @param {number} retryForMs
   */
  constructor(tickets, workerCheck, retryForMs) {
    this.#workerCheck = workerCheck;
    this.#tickets = tickets;
    this.#retryForMs = retryForMs;
  }

  /**
   * Starts a run. With mayWait, the same request can also wait for the result.
   * @param {string} method
   * @param {unknown} argument
   * @param {CallOptions} options
   * @param {boolean} mayWait
   */
  async submit(method, argument, options, mayWait) {
    if (typeof method !== 'string' || !/^[^./\s]+$/.test(method)) {
      throw invalid('call', 'method', method, 'the name of a method');
    }
    checkOptions(method, options, { signal: 'AbortSignal', idempotencyKey: 'string' });
    const { signal, idempotencyKey = crypto.getRandomValues(new Uint32Array(4)).join('-') } = options;
    if (!/^[!-~]{1,255}$/.test(idempotencyKey)) {
      throw invalid(method, 'idempotencyKey', idempotencyKey, '1 to 255 ASCII characters without spaces');
    }
    const body = encodeArgument(method, argument);
    const headers = { 'Content-Type': 'application/json', 'Idempotency-Key': idempotencyKey };
    const path = `call/{key}/${encodeURIComponent(method)}`;
    return this.#ask({ method: 'POST', path, headers, body }, mayWait, signal);
  }

  /**
   * Waits for the end of a run.
   * @param {RunState} run
   * @param {AbortSignal | undefined} signal
   */
  async finish(run, signal) {
    for (let pollMs = 500; !hasEnded(run); pollMs = Math.min(pollMs * 2, 8000)) {
      if (this.#waiting >= maxWaitingCalls) await sleep(jitter(pollMs), signal);
      run = await this.#ask({ method: 'GET', path: `calls/${run.run_id}` }, true, signal, run.run_id);
    }
    return run;
  }

  /**
   * @param {{signal?: AbortSignal}} options
   * @returns {Promise<UnfinishedCall[]>}
   */
  async list(options) {
    checkOptions('calls', options, { signal: 'AbortSignal' });
    const calls = [];
    let after = '';
    do {
      const page = await this.#readPage(after, options.signal);
      for (const { run_id: runId, method, status, user, created_at: created } of page.calls) {
        calls.push({ runId, method, isRunning: status === 'RUNNING', user, created: new Date(created) });
      }
      after = page.next;
    } while (after);
    return calls;
  }

  /**
   * @param {string} after
   * @param {AbortSignal | undefined} signal
   */
  async #readPage(after, signal) {
    const route = { method: 'GET', path: `calls/{key}${after && `?after=${encodeURIComponent(after)}`}` };
    for (const backoff = new Backoff(this.#retryForMs); ; ) {
      try {
        for await (const { data } of send(this.#tickets, route, signal)) return data;
      } catch (error) {
        await pauseOrThrow(backoff, error, signal, undefined);
      }
    }
  }

  /**
   * @param {string} runId
   * @param {AttachOptions} options
   */
  async attach(runId, options) {
    if (typeof runId !== 'string' || !/^[\w-]+$/.test(runId))
      throw invalid('attach', 'runId', runId, 'the ID of a run');
    checkOptions('attach', options, { latestAttempt: 'boolean', signal: 'AbortSignal' });
    const run = await this.#ask({ method: 'GET', path: `calls/${runId}` }, false, options.signal, runId);
    return this.follow(run, options.signal, options.latestAttempt);
  }

  /**
   * @param {RunState} run
   * @param {AbortSignal | undefined} signal
   * @returns {Call}
   */
  follow(run, signal, latestAttempt = false) {
    const calls = this;
    const runId = run.run_id;
    return {
      runId,
      async result() {
        run = await calls.finish(run, signal);
        return outputOf(run);
      },
      async cancel() {
        await calls.#ask({ method: 'DELETE', path: `calls/${runId}` }, false, undefined, runId);
      },
      async *[Symbol.asyncIterator]() {
        run = yield* calls.#stream(runId, signal, latestAttempt);
        calls.#workerCheck.track(run);
        throwIfFailed(run);
      },
    };
  }

  /**
   * Repeats a request until a node answers with the state of a run.
   * @param {Route} route
   * @param {boolean} mayWait
   * @param {AbortSignal | undefined} signal
   * @param {string} [runId]
   * @returns {Promise<RunState>}
   */
  async #ask(route, mayWait, signal, runId) {
    const backoff = new Backoff(this.#retryForMs);
    const ageMs = stopwatch();
    const fullWait = route.method === 'POST' && this.#workerCheck.hasListeners ? firstWait : longWait;
    // Repeats wait only briefly, so that they get the run's ID while the nodes remember the Idempotency-Key.
    for (let waits = mayWait && this.#waiting < maxWaitingCalls; ; waits = false) {
      const query = route.method === 'DELETE' ? '' : `?wait=${waits ? fullWait : mayWait ? shortWait : '0s'}`;
      let failure;
      if (waits) this.#waiting++;
      try {
        for await (const { data } of send(this.#tickets, { ...route, path: route.path + query }, signal)) {
          this.#workerCheck.track(data);
          return data;
        }
      } catch (error) {
        failure = error;
      } finally {
        if (waits) this.#waiting--;
      }
      await pauseOrThrow(backoff, failure, signal, runId);
      // The computer can have slept for a long time.
      if (route.method === 'POST' && ageMs() > maxRepeatMs) throw failure;
    }
  }

  /**
   * Yields the chunks of a run, and returns its final state.
   * @param {string} runId
   * @param {AbortSignal | undefined} signal
   * @param {boolean} latestAttempt
   * @returns {AsyncGenerator<Chunk, RunState>}
   */
  async *#stream(runId, signal, latestAttempt) {
    const backoff = new Backoff(this.#retryForMs);
    /** @type {Record<string, string>} */
    const headers = { Accept: 'text/event-stream' };
    const route = { method: 'GET', path: `calls/${runId}${latestAttempt ? '?attempt=latest' : ''}`, headers };
    for (;;) {
      let failure;
      this.#waiting++;
      try {
        for await (const { event, id, data } of send(this.#tickets, route, signal)) {
          backoff.markConnected();
          if (event === 'result' && hasEnded(data)) return data;
          if (!['chunk', 'attempt', 'dropped'].includes(event)) continue;
          headers['Last-Event-ID'] = id;
          yield {
            text: data.text ?? '',
            restart: event === 'attempt',
            ...('value' in data && { value: streamedValueOf(data, runId) }),
            ...(data.missing && { missing: data.missing }),
            ...(event === 'dropped' && { dropped: true }),
          };
        }
      } catch (error) {
        failure = error;
      } finally {
        this.#waiting--;
      }
      await pauseOrThrow(backoff, failure, signal, runId);
    }
  }
}

/**
 * Pauses before the next request about a call, or throws the failure if that is final.
 * @param {Backoff} backoff
 * @param {unknown} failure
 * @param {AbortSignal | undefined} signal
 * @param {string | undefined} runId
 */
async function pauseOrThrow(backoff, failure, signal, runId) {
  signal?.throwIfAborted();
  if (!(failure instanceof LimpetError)) throw failure;
  // Several calls can share the error of a renewal, so each gets a copy.
  const error = Object.assign(new LimpetError('', failure.message, { cause: failure.cause }), failure, { runId });
  if (!temporaryCodes.test(error.code)) throw error;
  await backoff.pause(error, signal);
}

/** @param {RunState} run */
function hasEnded(run) {
  return ['COMPLETED', 'FAILED', 'CANCELLED'].includes(run.status);
}

/**
 * Returns the result of a run that has ended, or throws its error.
 * @param {RunState} run
 */
function outputOf(run) {
  throwIfFailed(run);
  return decodeValue(run.output, 'output', `result of run ${run.run_id}`, run.base64);
}

/**
 * @param {{value: unknown}} chunk
 * @param {string} runId
 */
function streamedValueOf(chunk, runId) {
  return decodeValue(chunk.value, 'value', `streamed value of run ${runId}`);
}

/** @param {RunState} run */
function throwIfFailed({ run_id: runId, status, code, error }) {
  if (status === 'COMPLETED' && !code) return;
  code ||= status === 'CANCELLED' ? 'limpet.cancelled' : 'limpet.crash';
  throw new LimpetError(code, error || `run ${runId} has ended with ${code}`, { runId });
}

/** KeyWatcher follows a key over one connection after the other. */
class KeyWatcher {
  #tickets;
  #workerCheck;
  #options;
  #closing = new AbortController();
  /** Whether the page has closed the watcher. An exception of onStatus aborts #closing too. */
  #isClosed = false;
  #backoff = new Backoff(Infinity);
  /** @type {string | undefined} */
  #cursor;
  /** @type {Map<string, WatchedCall>} */
  #running = new Map();
  /** @type {'new' | 'connected' | 'failing'} */
  #status = 'new';
  #markReady = () => {};

  /**
   * @param {Tickets} tickets
   * @param {WorkerCheck} workerCheck
   * @param {WatchOptions} options
   */
  constructor(tickets, workerCheck, options) {
    const handlers = ['load', 'onEvent', 'onCall', 'onReset', 'onStatus', 'onError'].map((name) => [name, 'function']);
    checkOptions('watch', options, {
      ...Object.fromEntries(handlers),
      after: 'string',
      whileHidden: 'boolean',
      withText: 'boolean',
    });
    if (options.load && options.after !== undefined) throw new TypeError('watch: got load and after; pass only one');
    this.#tickets = tickets;
    this.#workerCheck = workerCheck;
    this.#options = options;
    this.#cursor = options.after;
  }

  /** @returns {Watcher} */
  start() {
    const stopListening = this.#options.onStatus && this.#workerCheck.listen(() => this.#showWorkerProblem());
    /** @type {Promise<void>} */
    const ready = new Promise((resolve, reject) => {
      this.#markReady = resolve;
      // The handlers must not run before the caller has the watcher.
      Promise.resolve()
        .then(() => this.#run())
        .catch((error) => {
          stopListening?.();
          reject(error);
          if (!this.#isClosed) (this.#options.onError ?? console.error)(error);
        });
    });
    ready.catch(() => {}); // onError reports the error, so callers needn't await the promise
    const close = () => {
      this.#isClosed = true;
      this.#closing.abort();
    };
    return { ready, close };
  }

  #showWorkerProblem() {
    const { problem } = this.#workerCheck;
    if (this.#closing.signal.aborted) return;
    if (!problem && this.#status !== 'connected') return; // undefined means that the watcher is connected
    try {
      this.#options.onStatus?.(problem);
    } catch (error) {
      this.#closing.abort(error);
    }
  }

  async #run() {
    const { signal } = this.#closing;
    for (;;) {
      signal.throwIfAborted();
      const failure = this.#options.load && !this.#cursor ? await this.#load() : await this.#listen();
      if (failure) await this.#backoff.pause(failure, signal);
    }
  }

  /** Sets the cursor with the option `load`. It returns a temporary error, and throws any other. */
  async #load() {
    const { signal } = this.#closing;
    let cursor;
    try {
      cursor = await unlessAborted(Promise.resolve(this.#options.load?.({ signal })), signal);
    } catch (cause) {
      signal.throwIfAborted();
      if (
        cause instanceof LimpetError &&
        !temporaryWatchCodes.test(cause.code) &&
        !temporaryCallCodes.test(cause.code)
      ) {
        throw cause;
      }
      console.warn('limpet: load has failed, and will run again:', cause);
      return this.#report(cause instanceof Error ? cause : new Error(String(cause)));
    }
    if (!cursor || typeof cursor !== 'string') {
      throw invalid('watch', 'the result of load', cursor, "the state's cursor");
    }
    this.#cursor = cursor;
    return undefined;
  }

  /** Handles the events of one connection. It returns the reason for a pause, if any, and throws final errors. */
  async #listen() {
    const { signal } = this.#closing;
    const { load, onCall, whileHidden, withText = true } = this.#options;
    const page = whileHidden ? undefined : globalThis.document;
    const connection = new AbortController();
    const abort = () => connection.abort();
    let hasStarted = false;
    const leaveIfHidden = () => hasStarted && page?.hidden && abort();
    const query = new URLSearchParams({
      ...(this.#cursor && { after: this.#cursor }),
      ...(onCall && withText && { text: 'true' }),
    });
    const route = { method: 'GET', path: `watch/{key}?${query}`, headers: { Accept: 'text/event-stream' } };
    const events = send(this.#tickets, route, connection.signal);
    signal.addEventListener('abort', abort);
    page?.addEventListener('visibilitychange', leaveIfHidden);
    try {
      for (;;) {
        // Only the errors of the stream lead to a new connection, and not the errors of handlers.
        const next = await events.next().catch((/** @type {Error} */ error) => error);
        signal.throwIfAborted();
        if (page && connection.signal.aborted) return await untilVisible(page, signal);
        if (next instanceof Error) {
          if (!(next instanceof LimpetError && temporaryWatchCodes.test(next.code))) throw next;
          // Each stream ends with its ticket, so only a failure to connect again is worth a report.
          return hasStarted ? next : this.#report(next);
        }
        await this.#handle(next.value);
        if (next.value.event === 'reset' && load) {
          this.#cursor = undefined;
          return new Error('the key was reset');
        }
        hasStarted = true;
        leaveIfHidden();
      }
    } finally {
      signal.removeEventListener('abort', abort);
      page?.removeEventListener('visibilitychange', leaveIfHidden);
      abort();
    }
  }

  /** @param {{event: string, id: string, data: any}} message */
  async #handle({ event, id, data }) {
    const { onEvent, onReset, onStatus } = this.#options;
    this.#cursor = id || this.#cursor;
    const call = this.#running.get(data?.run_id);
    if (event === 'start') {
      this.#backoff.markConnected();
      for (const earlier of this.#running.values()) this.#showCall({ ...earlier, status: '' });
      if (this.#status !== 'connected' && !this.#closing.signal.aborted) {
        onStatus?.(undefined);
        this.#showWorkerProblem();
      }
      this.#status = 'connected';
      this.#markReady();
    } else if (event === 'message') {
      await onEvent?.(decodeValue(data, 'value', `event with the cursor ${id}`), id);
    } else if (event === 'reset') {
      onReset?.();
    } else if (event === 'call') {
      this.#showCall({ runId: data.run_id, method: data.method, status: 'RUNNING', text: '', values: [], missing: 0 });
    } else if (event === 'chunk' && call) {
      const values = 'value' in data ? [...call.values, streamedValueOf(data, call.runId)] : call.values;
      this.#showCall({
        ...call,
        text: call.text + (data.text ?? ''),
        values,
        missing: call.missing + (data.missing ?? 0),
      });
    } else if (event === 'dropped' && call) {
      this.#showCall({ ...call, dropped: true });
    } else if (event === 'end' && call) {
      this.#showCall({ ...call, status: data.status ?? '' });
    }
  }

  /** @param {WatchedCall} call */
  #showCall(call) {
    if (call.status === 'RUNNING') this.#running.set(call.runId, call);
    else this.#running.delete(call.runId);
    if (!this.#closing.signal.aborted) this.#options.onCall?.(call);
  }

  /** @param {Error} problem */
  #report(problem) {
    this.#status = 'failing';
    this.#options.onStatus?.(problem);
    return problem;
  }
}

// Values follow the rules of the library for Node.js. They are converted as by JSON.stringify, and a value that would lose
// something is a TypeError. Binary data is a Uint8Array.

/** @typedef {(string | number)[]} Path */

/**
 * Returns the body of a call.
 * @param {string} method
 * @param {unknown} argument
 */
function encodeArgument(method, argument) {
  if (argument === undefined) return '';
  /** @type {Map<unknown, string>} */
  const paths = new Map();
  /** @type {(this: any, field: string, item: any) => unknown} */
  const replace = function (field, item) {
    if (typeof item === 'string' || typeof item === 'boolean' || Number.isFinite(item)) return item;
    const original = this[field];
    const path = paths.has(this) ? `${paths.get(this)}.${field}` : 'input';
    /** @param {string} problem */
    const refusal = (problem) => new TypeError(`the argument of ${method} can't be sent as JSON: ${path} ${problem}`);
    if (typeOf(original) === 'Uint8Array') {
      return item?.type === 'Buffer' ? { ...item, [bytesKey]: true } : { [bytesKey]: toBase64(original) };
    }
    if (typeof item === 'bigint') throw refusal('is a BigInt: send it as a string');
    const isGap = item === undefined && Array.isArray(this);
    const loss = isGap ? 'is undefined, and would arrive as null: write `value ?? null`' : findLoss(item, original);
    if (loss) throw refusal(loss);
    paths.set(item, path);
    return item; // it may have bytesKey, because a page can send binary data in the form of the HTTP API
  };
  const body = JSON.stringify(argument, replace);
  if (body === undefined) throw invalid(method, 'the argument', argument, 'a JSON value');
  return body;
}

/**
 * Describes the part of a value that JSON would drop, if any.
 * @param {any} item The result of the original's method toJSON, or else the original.
 * @param {unknown} original
 */
function findLoss(item, original) {
  const type = typeOf(item);
  if (type === 'Number')
    return Number.isFinite(+item)
      ? undefined
      : `is ${item}, and would arrive as null: write \`Number.isFinite(value) ? value : null\``;
  if (typeof item === 'function' || typeof item === 'symbol')
    return `is a ${typeof item}, which JSON doesn't have: leave it out`;
  if (item === null && typeOf(original) === 'Date') return 'is an invalid Date, and would arrive as null: send null';
  if (['Null', 'Undefined', 'Array', 'String', 'Boolean'].includes(type)) return undefined;
  if (isBinary(item) || item instanceof Blob) return `is a ${type}: binary data must be a Uint8Array`;
  if (type === 'Error') return 'is an Error, whose message would be lost: write `error.message`';
  const hasHiddenContent = Object.keys(item).length === 0 && (type !== 'Object' || hasGetters(item));
  if (!hasHiddenContent) return undefined;
  const cure = Symbol.iterator in item ? 'write `[...value]`' : 'send its data in a plain object';
  return `is a ${type === 'Object' ? item.constructor.name : type}, whose entries would be lost: ${cure}`;
}

/** @param {unknown} item */
function isBinary(item) {
  return ArrayBuffer.isView(item) || typeOf(item).endsWith('ArrayBuffer');
}

/**
 * @param {object} item
 * @returns {boolean}
 */
function hasGetters(item) {
  const parent = Object.getPrototypeOf(item);
  if (!parent || !Object.getPrototypeOf(parent)) return false;
  return Object.values(Object.getOwnPropertyDescriptors(parent)).some(({ get }) => get) || hasGetters(parent);
}

/**
 * Returns a name such as "Map". Unlike instanceof, this works for the values of another frame.
 * @param {unknown} value
 */
function typeOf(value) {
  return Object.prototype.toString.call(value).slice('[object '.length, -1);
}

/**
 * Is like JSON.parse, but returns a BigInt for a whole number that would be rounded, so that decodeValue can refuse it.
 * @param {string} text
 */
function parseJson(text) {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  const mark = `digits ${Math.random()} `;
  const marked = text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g, (token) =>
    /^-?\d{16,}$/.test(token) && String(Number(token)) !== token ? `"${mark}${token}"` : token,
  );
  return JSON.parse(marked, (_, item) =>
    typeof item === 'string' && item.startsWith(mark) ? BigInt(item.slice(mark.length)) : item,
  );
}

/**
 * Restores the binary data in a result of parseJson. It throws a TypeError if the value would change.
 * @param {unknown} json
 * @param {string} root Begins the names of fields in errors.
 * @param {string} subject
 * @param {Path[]} [base64] The strings that are Go's bytes.
 */
function decodeValue(json, root, subject, base64) {
  const base64Paths = new Set(base64?.map((path) => JSON.stringify(path.map(String))));
  /** @type {(path: string[], problem: string) => TypeError} */
  const refusal = (path, problem) => new TypeError(`invalid ${subject}: ${[root, ...path].join('.')} ${problem}`);
  /** @type {(value: any, path: string[]) => any} */
  const decode = (value, path) => {
    if (typeof value === 'bigint') {
      throw refusal(path, `is ${value}: must be between -2^53 and 2^53 for JavaScript; send it as a string`);
    }
    if (base64 && typeof value === 'string' && base64Paths.has(JSON.stringify(path))) return fromBase64(value);
    if (typeof value !== 'object' || value === null) return value;
    if (Array.isArray(value)) return value.map((item, index) => decode(item, [...path, String(index)]));
    if (!(bytesKey in value)) {
      return Object.fromEntries(Object.entries(value).map(([field, item]) => [field, decode(item, [...path, field])]));
    }
    const text = value[bytesKey];
    if (text === true && Array.isArray(value.data)) return Uint8Array.from(value.data); // a Buffer
    const isBase64 = typeof text === 'string' && text.length % 4 === 0 && /^[A-Za-z0-9+/]*={0,2}$/.test(text);
    if (!isBase64) throw refusal([...path, bytesKey], `is ${show(text)}: must be Base64`);
    return fromBase64(text);
  };
  return decode(json, []);
}

/** @param {Uint8Array} bytes */
function toBase64(bytes) {
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));
}

/** @param {string} text */
function fromBase64(text) {
  return Uint8Array.from(atob(text), (c) => c.charCodeAt(0));
}

/**
 * @param {Document} page
 * @param {AbortSignal} signal
 */
async function untilVisible(page, signal) {
  while (page.hidden) {
    const changed = new Promise((resolve) => page.addEventListener('visibilitychange', resolve, { once: true }));
    await unlessAborted(changed, signal);
  }
  return undefined;
}

/**
 * Settles like the promise, or rejects with the reason of the signal.
 * @template T
 * @param {Promise<T>} promise
 * @param {AbortSignal | undefined} signal
 * @returns {Promise<T>}
 */
function unlessAborted(promise, signal) {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal?.reason);
    if (signal?.aborted) abort();
    signal?.addEventListener('abort', abort);
    promise.then(resolve, reject).finally(() => signal?.removeEventListener('abort', abort));
  });
}

/**
 * Settles like the promise. After silenceMs, it aborts the request, and rejects.
 * @template T
 * @param {Promise<T>} promise
 * @param {AbortController} request
 */
function unlessSilent(promise, request) {
  const timer = setTimeout(() => request.abort(new Error(`no answer for ${silenceMs / 1000} s`)), silenceMs);
  return unlessAborted(promise, request.signal).finally(() => clearTimeout(timer));
}

/**
 * @param {number} ms
 * @param {AbortSignal | undefined} signal
 */
function sleep(ms, signal) {
  let timer = 0;
  const over = new Promise((resolve) => {
    timer = setTimeout(resolve, ms);
  });
  return unlessAborted(over, signal).finally(() => clearTimeout(timer));
}

/** @param {number} ms */
function jitter(ms) {
  return (ms * (1 + Math.random())) / 2;
}

/** Returns a function for the milliseconds since now. One clock can stop while the computer sleeps, the other can be set back. */
function stopwatch() {
  const [wall, steady] = [Date.now(), performance.now()];
  return () => Math.max(Date.now() - wall, performance.now() - steady);
}

/**
 * Throws a TypeError for an unknown option, or a value of another type.
 * @param {string} subject
 * @param {object} options
 * @param {Record<string, string>} types
 */
function checkOptions(subject, options, types) {
  if (typeof options !== 'object' || !options) throw invalid(subject, 'options', options, 'an object');
  for (const [name, value] of Object.entries(options)) {
    if (!Object.hasOwn(types, name)) {
      throw invalid(subject, 'an option', name, `one of ${Object.keys(types).join(', ')}`);
    }
    const type = value instanceof AbortSignal ? 'AbortSignal' : typeof value;
    if (value !== undefined && type !== types[name]) throw invalid(subject, name, value, `of the type ${types[name]}`);
  }
}

/**
 * @param {string} subject
 * @param {string} field
 * @param {unknown} value
 * @param {string} allowed
 */
function invalid(subject, field, value, allowed) {
  return new TypeError(`${subject}: ${field} is ${show(value)}; must be ${allowed}`);
}

/** @param {unknown} value */
function show(value) {
  return typeof value === 'string' ? JSON.stringify(value.slice(0, 200)) : String(value).slice(0, 200);
}

/** @param {unknown} error */
function messageOf(error) {
  return error instanceof Error ? error.message : String(error);
}

/** @param {string} text */
function parseOrUndefined(text) {
  try {
    return parseJson(text);
  } catch {
    return undefined;
  }
}
