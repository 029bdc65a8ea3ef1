// Calls of the admin API with the session cookie.
import { signal } from '@preact/signals';
import type { Method, RequestOf, ResponseOf } from './types';

/** The fields of sessionInfo in transport/dashboard that the page uses. */
export interface Session {
  role: string;
  name: string;
  tenant: string;
  tenantName: string;
  node: string;
  cluster: string;
  dev: boolean;
  version: string;
  oidc: boolean;
  onlyClasses: boolean;
}

/** The session. It is undefined until the node has responded, and null if the user is not logged in. */
export const session = signal<Session | null | undefined>(undefined);
/** Whether the tenant has classes, and no other workflows. The session sets it before the first screen, and the stream updates it. */
export const onlyClasses = signal(false);
/** How users can log in at this node, and the reason if the latest login was refused. */
export const doors = signal<{ dev: boolean; oidc: boolean; refused?: string }>({ dev: false, oidc: false });

export class CallError extends Error {
  constructor(message: string, readonly status: number, readonly code = '', readonly reason = '', readonly field = '') {
    super(message);
  }
}

/** The parts of a refusal, as the node sends them. */
export interface Fault { message?: string; want?: string; hint?: string }

/** Returns the text of a refusal as a full sentence, without the name of the refused field. */
export function sentence({ message = '', want = '', hint = '' }: Fault): string {
  const text = want ? [want, hint].filter(Boolean).join('; ') : message;
  return text.charAt(0).toUpperCase() + text.slice(1).replace(/[^.!?]$/, '$&.');
}

async function refusal(res: Response): Promise<CallError> {
  const text = await res.text();
  try {
    const b = JSON.parse(text) as Record<string, string>;
    return new CallError(b.message || res.statusText, res.status, b.code, b.reason, b.field);
  } catch {
    return new CallError(text.slice(0, 300) || `${res.status} ${res.statusText}`, res.status);
  }
}

async function post(path: string, body: unknown): Promise<Response> {
  let res: Response;
  try {
    res = await fetch(path, {
      method: 'POST',
      headers: { 'Content-Type': 'application/json', 'X-Limpet-UI': '1' },
      body: JSON.stringify(body),
    });
  } catch {
    throw new CallError('This node is not responding. Open the dashboard on another node.', 0);
  }
  if (!res.ok) throw await refusal(res);
  return res;
}

export async function call<M extends Method>(method: M, request: RequestOf<M> = {}): Promise<ResponseOf<M>> {
  try {
    return (await (await post(`call/${method}`, request)).json()) as ResponseOf<M>;
  } catch (e) {
    if (e instanceof CallError && e.status === 401) session.value = null;
    throw e;
  }
}

export async function loadSession(): Promise<void> {
  const res = await fetch('session');
  if (res.status === 401) {
    doors.value = (await res.json()) as typeof doors.value;
    session.value = null;
  } else if (res.ok) {
    const next = (await res.json()) as Session;
    onlyClasses.value = next.onlyClasses;
    if (JSON.stringify(next) !== JSON.stringify(session.value)) session.value = next; // assigning a new value reopens the stream
  } else throw await refusal(res);
}

/** Returns why the node refuses to update this page, or '' if it does not refuse. */
export async function whyNoStream(): Promise<string> {
  const leave = new AbortController();
  const res = await fetch('watch', { signal: leave.signal });
  try {
    return res.ok ? '' : sentence((await res.json()) as Fault);
  } finally {
    leave.abort();
  }
}

export async function login(token: string): Promise<void> {
  await post('login', { token });
  await loadSession();
}

export async function logout(): Promise<void> {
  await post('logout', {});
  session.value = null;
}

export interface LabProcess { name: string; state: 'running' | 'paused' | 'stopped' }

/** The state of the fault lab: the processes of the cluster, and the results of the demo's checks. */
export interface LabState {
  nodes: LabProcess[];
  workers: LabProcess[];
  invariants: { name: string; text: string; holds: boolean; broken: number; of: number }[];
}

/**
 * Returns the state of the fault lab, or null if the cluster has none. If act is set, it is first applied to the
 * process node.
 */
export async function lab(act = '', node = ''): Promise<LabState | null> {
  const res = act ? await post('lab', { act, node }) : await fetch('lab');
  if (res.status === 404) return null;
  if (!res.ok) throw await refusal(res);
  return (await res.json()) as LabState;
}

const ranks: Record<string, number> = { read: 1, client: 2, sdk: 2, operate: 3, admin: 4 };

/**
 * Reports whether the user has the permissions of a role. The node checks permissions itself; the page only hides
 * actions that would be refused.
 */
export function may(role: 'client' | 'operate' | 'admin'): boolean {
  return (ranks[session.value?.role ?? ''] ?? 0) >= ranks[role];
}
