// The messages of the node in the format of protojson: names in lowerCamelCase, and int64 as strings.

export type Int64 = string | number;

/** The status that a node sends every second. */
export interface NodeState {
  node: string;
  leader: string;
  term: number;
  seq: number;
  behindMs: number;
  quorum: boolean;
  voters: number;
  alive: number;
  saturated: boolean;
  oldestWaitMs: number;
}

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
}

export interface SlotInfo { type: string; used: number; total: number }

export interface WorkerInfo {
  id: string;
  name: string;
  lease: string;
  /** live, suspect, drained, stopped or lost. With the last three, the lease is lost. */
  status?: string;
  mode: string;
  epoch: Int64;
  node: string;
  session: string;
  leaseSeconds: number;
  reason: string;
  slots: SlotInfo[];
  actions: string[];
  labels: string[];
  sdk: string;
  running: Int64;
  pins: Int64;
  identity: string;
  generation: string;
  member: string;
  quietSeconds: number;
  /** Whether the drain of the worker has ended. */
  drained?: boolean;
}

export interface DrainInfo {
  done: boolean;
  running: Int64;
  hardRuns: Int64;
  softRuns: Int64;
  secondsLeft: number;
  blockers: string[];
}

export interface PinInfo {
  runId: string;
  workflow: string;
  strategy: string;
  worker: string;
  workerName: string;
  lease: string;
  /** Like lease, but with the status of the worker. */
  workerStatus?: string;
  cause: string;
  ageSeconds: number;
  moves: number;
  overflows: number;
  waitingTask: string;
  whyCode: string;
  why: string;
  failsInSeconds: number;
}

export interface RunInfo {
  id: string;
  workflow: string;
  status: string;
  sticky: string;
  pinnedTo: string;
  pinnedName: string;
  createdMs: Int64;
  startedMs: Int64;
  finishedMs: Int64;
  tasks: number;
  open: number;
  parentTaskRun: string;
  /** Code of the reason why the run waits, and the name of the event, limit or worker that it is about. */
  waitsFor?: string;
  waitsDetail?: string;
  /** How often the run has started again because its worker was lost, and the latest reason. */
  restarts?: number;
  restartReason?: string;
}

export interface TaskEvent {
  atMs: Int64;
  attempt: number;
  code: string;
  cause: string;
  text: string;
  error: string;
  worker: string;
  workerName: string;
}

export interface TaskRun {
  id: string;
  name: string;
  status: string;
  attempt: number;
  worker: string;
  workerName: string;
  assignedBecause: string;
  output: string;
  error: string;
  whyCode: string;
  whyDetail?: string;
  why: string;
  failsInSeconds: number;
  queuedMs: Int64;
  assignedMs: Int64;
  startedMs: Int64;
  finishedMs: Int64;
  events: TaskEvent[];
  parents?: string[];
  retries?: number;
  children?: RunInfo[];
  /** How many steps a durable task has taken, and how often it has left its worker because it waited for long. */
  steps?: number;
  evictions?: number;
}

/** A step of a durable task: a wait, a child run, or a value that the task remembers. */
export interface StepInfo {
  taskRun: string;
  task: string;
  number: Int64;
  branch: Int64;
  /** Whether the task ran again from an earlier step, and does not receive this result any more. */
  replaced: boolean;
  kind: string;
  status: string;
  text: string;
  label: string;
  result: string;
  error: string;
  startedMs: Int64;
  endedMs: Int64;
  sleepsUntilMs: Int64;
  event: string;
  childRun: string;
}

export interface RunDetails {
  idempotencyKey?: string;
  keyUntilMs?: Int64;
  warnings?: string[];
  run: RunInfo;
  pin: PinInfo | null;
  tasks: TaskRun[];
  input: string;
  metadata: string;
}

export interface WorkflowInfo {
  id: string;
  name: string;
  sticky: string;
  versions: Int64;
  tasks: number;
  onLost: string;
  workers: number;
  notes: string[];
  pause?: { waiting: Int64 } | null;
  /** The tasks and the versions are only part of the answer about a single workflow. */
  definition?: WorkflowTask[];
  history?: { id: string; number: Int64; createdMs: Int64; tasks: number; runs: Int64 }[];
}

export interface WorkflowTask { name: string; parents: string[]; conditions: string[]; retries: number; timeout: string; onFailure: boolean }

export interface ScheduleInfo {
  id: string;
  workflow: string;
  name: string;
  cron: string;
  declared: boolean;
  enabled: boolean;
  nextMs: Int64;
  lastMs: Int64;
  run: string;
  missed: Int64;
}

export interface FilterInfo {
  id: string;
  workflow: string;
  scope: string;
  expression: string;
  payload: string;
  declared: boolean;
}

export interface WebhookInfo {
  name: string;
  source: string;
  authType: string;
  eventKey: string;
  scope: string;
  path: string;
}

export interface RateLimitInfo {
  key: string;
  limit: Int64;
  left: Int64;
  window: string;
  refillMs: Int64;
  declared: boolean;
  waiting: Int64;
  pausedUntilMs: Int64;
}

export interface NodeInfo {
  name: string;
  state: string;
  voter: boolean;
  gossip: string;
  term: Int64;
  commit: Int64;
  applied: Int64;
  seq: Int64;
  stateHash: string;
  grpc: string;
  http: string;
  version: string;
  uptimeSeconds: Int64;
  error: string;
  diskFree: Int64;
  diskSize: Int64;
  diskFails: boolean;
}

export interface ClusterStatus {
  clusterId: string;
  leader: string;
  nodes: NodeInfo[];
  answeredBy: string;
  liveRuns: Int64;
  workers: Int64;
  pins: Int64;
  level: number;
}

export interface Reason {
  code: string;
  class: string;
  summary: string;
  evidence: string[];
  clearsWhen: string;
  action: string;
}

export interface Verdict {
  id: string;
  name: string;
  verdict: string;
  reasons: { code: string; text: string }[];
  labelScore: Int64;
  load: Int64;
}

export interface Explanation {
  kind: string;
  id: string;
  name: string;
  state: string;
  stateSeconds: number;
  runId: string;
  workflow: string;
  primary: string;
  reasons: Reason[];
  deadline: { kind: string; atMs: Int64; inSeconds: number } | null;
  workers: Verdict[];
  moreWorkers: { code: string; count: Int64 }[];
  queue: { position: Int64; of: string; aheadByPriority: Int64; aheadByAge: Int64; aheadByPins: Int64 } | null;
  history: { code: string; fromMs: Int64; toMs: Int64; seconds: number }[];
  placement: Placement | null;
  tasks: Explanation[];
  moreTasks: number;
  waiting: WaitingGroup[];
  error: string;
  node: string;
  seq: Int64;
  current: boolean;
}

export interface Placement {
  worker: string;
  workerName: string;
  code: string;
  summary: string;
  pin: { strategy: string; worker: string; workerName: string; cause: string; ageSeconds: number; moves: number; overflows: number; from: string } | null;
  candidatesNow: Int64;
  workersNow: Int64;
  labelScore: Int64;
}

export interface WaitingGroup {
  code: string;
  class: string;
  detail: string;
  count: Int64;
  atLeast: boolean;
  oldestMs: Int64;
}

export interface WaitingTask {
  taskRunId: string;
  runId: string;
  task: string;
  workflow: string;
  code: string;
  detail: string;
  why: string;
  waitsMs: Int64;
  failsInSeconds: number;
}

export interface AuditInfo {
  seq: Int64;
  atMs: Int64;
  actor: string;
  action: string;
  target: string;
  from: string;
  to: string;
  reason: string;
}

export interface TokenInfo {
  id: string;
  name: string;
  role: string;
  tenant: string;
  madeMs: Int64;
  madeByName: string;
  expiresMs: Int64;
  state: string;
}
