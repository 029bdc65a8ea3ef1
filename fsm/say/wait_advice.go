package say

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/text/shell"
)

// Urgency says whether the reason for a wait disappears by itself, or whether users must act. The API calls it
// the class of the reason.
type Urgency string

// The urgencies.
const (
	// Wait means that the reason disappears by itself.
	Wait Urgency = "wait"
	// Blocked means that something outside of the cluster must change first. For example, a worker must reconnect.
	Blocked Urgency = "blocked"
	// Never means that the wait never ends unless a user changes something.
	Never Urgency = "never"
)

// Rank orders the urgencies: Never is 0, and Wait is the highest.
func (c Urgency) Rank() int { return slices.Index([]Urgency{Never, Blocked, Wait}, c) }

// Guide explains to users why a task run, a worker or a node waits, and what they can do.
type Guide struct {
	Urgency Urgency
	// Label is a short name to show instead of the code. Only some guides of [GuideToCall] have one.
	Label string
	// Summary is a short description. Clears completes the sentence "clears when ...".
	Summary, Clears string
	// Do is a complete command line. It solves the problem if Solves is true, and otherwise only shows more about it.
	// It may be empty.
	Do     string
	Solves bool
	// Caution describes what the user loses by running the command. It is empty if nothing is lost.
	Caution string
}

// guide is a template of a [Guide], with the placeholders that [fillPlaceholders] describes. {run} and {worker} stand
// for the IDs of the run and of the worker.
type guide struct {
	urgency         Urgency
	summary, clears string
	suggestion      command
	// reasonsPageText describes the code and its remedy in docs/reference/reasons.md. It is empty for codes that share
	// the entry of another code.
	reasonsPageText string
}

// command is a command line that a guide suggests. A flag whose value is empty is left out.
type command struct {
	line          string
	solvesProblem bool
	caution       string
}

// solvingCommand returns a suggested command that solves the problem.
func solvingCommand(line string) command { return command{line: line, solvesProblem: true} }

// diagnosticCommand returns a suggested command that only shows more about the problem. It is used for problems that no
// command can solve.
func diagnosticCommand(line string) command { return command{line: line} }

// workersCommand lists all workers.
const workersCommand = "limpet worker list"

const (
	getRunCommand          = "limpet run get {run}"
	holdClears             = "the code takes the stored steps: deploy the earlier code, or keep the new one with `limpet run replay RUN --from-step N`"
	disksCommand           = "limpet disk list"
	softDiskClears         = "a worker with this disk can take the key, or the wait is over; then the key gets a new folder on another disk"
	stepsCommand           = "limpet run steps {run}"
	getPinnedWorkerCommand = "limpet worker get {3}"
	// resumeWorkerCommand lets the worker of a pinned run accept tasks again.
	resumeWorkerCommand = "limpet worker resume {3}"
	// releasePinCommand is a command after which the run continues on another worker, without the local state of its
	// old worker. If that state may still exist, use abandonWorkerCommand, which adds a warning.
	releasePinCommand = "limpet pin release {run} --reason '" + workerGoneReason + "'"
	workerGoneReason  = "its worker does not come back"
	pinnedToText      = "the run is pinned {1} to {2}"
	stoppedAgoText    = pinnedToText + ", which stopped {5} ago"
	lostAgoText       = pinnedToText + ", which was lost {5} ago ({*})"
)

// abandonWorkerCommand returns a command that continues the run on another worker, without the state that its worker
// may still have.
func abandonWorkerCommand(reason string) command {
	return command{line: "limpet pin release {run} --reason '" + reason + "'", solvesProblem: true, caution: "the run continues on another worker, and loses its state in {2}"}
}

// guides has an entry for every reason for which a task run, a worker or a node may wait.
var guides = map[cause.Code]guide{ //nolint:gochecknoglobals // a table that is never changed
	cause.KeyClosing: {
		Wait, "its key {1q} is leaving {2} ({4})", "the started runs of the key have ended, and the worker has freed it", diagnosticCommand("limpet key get {1}"),
		"The sticky key of the run is leaving its worker, for example because of a drain. No other worker gets it before its started runs and its free run have ended, so that the state is saved first.",
	},
	cause.KeyStuck: {
		Blocked, "its key {1q} can't leave {2}, because saving it keeps failing", "the key is saved, or somebody gives up its changes", diagnosticCommand("limpet key get {1}"),
		"The sticky key of the run must leave its worker, but saving it has failed four times or more. The worker keeps the key and tries again. If it stops before a try succeeds, the key's changes are lost.",
	},
	cause.KeyWorkerAway: {
		Blocked, "its key {1q} stays with {2}, whose program is restarting", "the worker is back", diagnosticCommand(getPinnedWorkerCommand),
		"An agent with `--state disk` restarts the program that has the state of the key. If the worker doesn't return, `limpet key release` lets the key go to another worker.",
	},
	cause.KeyOnDisk: {
		Wait, "the leader has not loaded its key {1q} from the disk yet",
		"the leader has loaded it, which takes milliseconds unless the keys in use fill stored-memory-bytes", diagnosticCommand("limpet check"), "",
	},
	cause.KeyLineFull: {Wait, "{2} older runs of its key {1q} have not started", "one of them starts or ends", diagnosticCommand("limpet key get {1}"), ""},
	cause.WorkersAtMax: {
		Wait, "{2 suitable worker has|suitable workers have} no room for another key of the space {1q}", "one of their keys has been freed: a key that is closing, or else the next idle key", diagnosticCommand("limpet key list"),
		"Each suitable worker has as many sticky keys as `max` in its label allows. The key that has been idle longest is freed. A key with unfinished runs leaves only for the call of a class that has waited for 10 s, and a class with `evict=False` keeps all its keys. A closing key counts until it is saved, and then makes room. If no key is closing, add workers, raise `max` (`max_keys` in a class), or free a key with `limpet key release`. A key with a [resource](../classes/resources.md) waits in the same way for its amount.",
	},
	cause.WorkersKeepKeys: {
		Wait, "{2 suitable worker has|suitable workers have} no room for another key of the class {1q}, which evicts no keys", "one of their keys has been freed: a key that is closing, or else the next one that reaches its idle time or is released", diagnosticCommand("limpet key list"),
		"",
	},
	cause.ResourceFull: {
		Wait, "its key needs {3} {2}, and other keys hold the room on {4 suitable worker|suitable workers}", "enough keys of one worker have left: idle keys at once, and busy keys after 10 s, unless their class has evict=False", diagnosticCommand("limpet class get {1}"),
		"",
	},
	cause.RoomHeldByCaller: {
		Blocked, "its key needs {3} {2}, but {4q} holds that room, and can't leave while it waits for this call", "another worker with at least {3} {2} starts, or the caller ends", diagnosticCommand("limpet class get {1}"),
		"",
	},
	cause.RoomReserved: {
		Wait, "its key needs {3} {2}, and the worker {4q} is making room for it", "enough keys of this worker have ended their calls and closed, or another worker has room", diagnosticCommand("limpet class get {1}"),
		"",
	},
	cause.KeyTooLarge: {
		Blocked, "its key needs {3} {2}, but the largest suitable worker has {4}", "a worker with at least {3} {2} starts, or you correct the amount and restart all workers", diagnosticCommand("limpet class get {1}"),
		"The key needs more of its class's [resource](../classes/resources.md) than any worker has in total, so no key is evicted for it. Its calls wait until their `start_timeout`. Start a larger worker, or correct the amount in the class and restart all workers.",
	},
	cause.NoWorkerHasResource: {
		Blocked, "no suitable worker has the resource {2q} of the class {1q}", "a worker starts that has {2q} in its option resources", diagnosticCommand("limpet worker list"),
		"The class declares a [resource](../classes/resources.md), and its workers were started without it. Give a worker its total, such as `resources={\"gpu\": 24}`. The name must be that of the class's attribute.",
	},
	cause.WorkersOutdated: {
		Wait, "only workers with version {2} of the class {1q} get new keys, and none of them can take it now", "such a worker is connected and active, or all of them have stopped", diagnosticCommand("limpet worker list"),
		"No key goes to a worker with a lower `version` while one with a higher version has a lease and isn't draining, even if it is paused. A key with a folder compares only the workers of its disk, unless newer code has had the key. To roll back, stop or drain the newer workers.",
	},
	cause.WorkerAvoided: {
		Wait, "only the worker {2q} could take the key now, and its loads of the class {1q} keep failing", "another worker has a slot and room, or that worker gets its next try", diagnosticCommand("limpet worker list"),
		"The loads of three keys have [failed or timed out](../classes/resources.md#failed-loads) in a row on that worker, so new keys wait for other workers. Its log has the errors. Repair or stop it; a restart or a completed load ends the avoidance.",
	},
	cause.HardDiskGone: {
		Blocked, hardDiskText + diskGoneText, "a worker with this disk starts, or you give up the disk's files with `limpet disk forget {2}`", diagnosticCommand(disksCommand),
		"The key has a [folder](../classes/folders.md), and no worker with its disk can take the key now. The calls of a `HARD` key wait until their `start_timeout`. Start a worker with this disk. If the disk is lost for good, `limpet disk forget` gives its keys new, empty folders. A `SOFT` key waits for the folder's `wait`, and then gets a new folder on another disk.",
	},
	cause.HardDiskBusy: {Wait, hardDiskText + diskBusyText, "a worker with this disk can take the key", diagnosticCommand(disksCommand), ""},
	cause.SoftDiskGone: {Wait, softDiskText + diskGoneText, softDiskClears, diagnosticCommand(disksCommand), ""},
	cause.SoftDiskBusy: {Wait, softDiskText + diskBusyText, softDiskClears, diagnosticCommand(disksCommand), ""},
	cause.ParentsPending: {
		Wait, "{1 parent task is|parent tasks are} unfinished", "all parents have finished", diagnosticCommand(getRunCommand),
		"The task runs after its parent tasks. If a parent takes too long, run `limpet explain` for the parent.",
	},
	cause.FailurePending: {Wait, "runs only if another task fails; {1 other task is|other tasks are} still unfinished", "all other tasks have finished and one of them has failed", diagnosticCommand(getRunCommand), ""},
	cause.ConditionsPending: {
		Wait, "waiting for {*, }", "these conditions are met", solvingCommand("limpet event push {1} --scope {2} --payload {3}"),
		"The task waits for a sleep, an event, or an expression over the output of a parent. If it waits for an event, check the key and the scope of the event. The event must be pushed after the parents have finished.",
	},
	cause.StepsPending: {
		Wait, "waiting for {*, }, and has left its worker", "one of them ends", solvingCommand("limpet event push {1} --scope {2} --payload {3}"),
		"The durable task waits for a long time, so it gave its slot back. It is queued again when a sleep, an event or a child run ends, and continues with the results of its earlier steps.",
	},
	cause.StepsPendingOnWorker: {Wait, "waiting on its worker for {*, }", "one of them ends", solvingCommand("limpet event push {1} --scope {2} --payload {3}"), ""},
	cause.StepsInterrupted: {
		Wait, "it had to leave its worker, and a branch of the task may have been at work", "a worker is ready, and runs the task up to its waits again", diagnosticCommand(workersCommand),
		"A worker that stops, drains or loses its stream of steps gives up each durable task that waits, even if a parallel branch of the task still has work. So the task runs once more, as soon as a worker for it is connected. No timeout applies until one of its steps ends.",
	},
	cause.CodeChanged: {
		Blocked, "the task is held, because its code asks for other steps than before: {*}", holdClears, diagnosticCommand(stepsCommand),
		"A deploy has changed a step that the run has already taken, or the task decides by time or chance. The task has not failed. Deploy code that takes the stored steps, and it continues at its next try, or at once after `limpet run restore`. To use the new steps instead, run `limpet run replay RUN --from-step N`.",
	},
	cause.StepNotRepeated: {
		Blocked, "the task has not taken step {1}, {2}, again, and gets no later result before that; it is slow, or its code has changed", holdClears, diagnosticCommand(stepsCommand),
		"Each attempt of a durable task gets its results in the same order. A slow attempt only needs time. If the reason stays, a deploy has removed or moved the step, or the task is evicted before it reaches the step. Deploy the earlier code, or use a longer `ttl` in the eviction policy.",
	},
	cause.StepWaitsForRoom: {
		Wait, "there is no room for its next step: {*}", "other runs have ended; the task tries again by itself", diagnosticCommand("limpet settings"),
		"The cluster has reached a limit on runs or memory, so the durable task can't take its next step yet. It tries again after a pause. If waiting tasks themselves fill the cluster, raise the limit or cancel some runs.",
	},
	cause.RetryBackoff: {
		Wait, "the last attempt failed, and the next attempt starts in {2}", "the pause between attempts has ended", diagnosticCommand("limpet run get {run} --events"),
		"The last attempt failed, and the task has retries left. The task sets the pause between attempts. Check the error of the attempt.",
	},
	cause.StepInDoubt: {
		Blocked, stepInDoubtText, "an operator releases the call, or marks its work as interrupted", diagnosticCommand("limpet step held"),
		"A restored backup doesn't know what has happened since it was taken. Check whether the call has had an effect since then, for example at your bank. If it hasn't, use `limpet step release RUN`, and otherwise `limpet step interrupt RUN`. The key's other calls go on meanwhile.",
	},
	cause.MethodInDoubt: {Blocked, methodInDoubtText, "an operator releases the call, or marks its work as interrupted", diagnosticCommand("limpet step held"), ""},
	cause.CrashPause: {
		Wait, "the call has lost several workers, and the next attempt starts in {2}", "the pause between attempts has ended", diagnosticCommand("limpet run get {run} --events"),
		"A call may be what crashes its workers, so it pauses from its second lost worker on, for longer each time, until it fails by the setting max-requeues. Read the last lines in the logs of these workers.",
	},
	cause.WorkflowPaused: {
		Blocked, "the workflow {1q} is paused", "somebody unpauses the workflow", solvingCommand("limpet workflow unpause {1}"),
		"Somebody paused the workflow, so none of its waiting tasks start. `limpet audit` shows who did it. With a queue TTL, tasks that have been queued for longer are cancelled.",
	},
	cause.PausedUntil: {Blocked, "the workflow {1q} is paused, and the run is cancelled in {2}", "somebody unpauses the workflow", solvingCommand("limpet workflow unpause {1}"), ""},
	cause.WorkerSuspect: {
		Wait, "the task is on {1}, which has been disconnected for {2} ({*})", "the worker reconnects, or its lease is lost and the task is taken from it", diagnosticCommand("limpet worker get {worker}"),
		"The worker may still run the task, but its connection broke. SDKs reconnect automatically. If the worker does not reconnect within its lease time, it counts as lost. A SOFT task then moves to another worker. For a HARD task, `on_lost` decides.",
	},
	cause.DispatchedNotStarted: {
		Wait, "the task was sent to its worker, which has not confirmed the start", "the worker confirms the start, or the delivery timeout ends and the task returns to the queue", diagnosticCommand("limpet worker get {1}"),
		"The worker has received the task but has not confirmed that it started. The program of the worker may hang or be overloaded. After the delivery timeout (30 s by default), the task returns to the queue.",
	},

	cause.LimitFull: {
		Wait, "the concurrency limit {1q} is reached for the key {3q}: {4} of {2} in use", "run {5} or another run with this key finishes", diagnosticCommand("limpet run get {5}"),
		"The workflow or the task has a concurrency limit, and the maximum number of runs with the same key is in progress. When one of them finishes, the waiting task with the highest priority continues, and the oldest among equals. `max_runs` of the latest registration also applies to runs that already wait. For the call of a class, this code only means that it waits for its turn, because a key runs one call at a time, and up to 100 calls of each shared method.",
	},
	cause.SharedCallsFull: {
		Wait, "a shared method runs up to {1} calls of one key at once, and has reached this limit",
		"one of these calls ends; to wait less, let the method return sooner, or spread its calls over more keys", diagnosticCommand("limpet explain {2}"), "",
	},
	cause.BatchPending: {
		Wait, "waiting for more runs for the batch: {1} of {2} are ready", "the batch is full, or {3} have passed", diagnosticCommand(getRunCommand),
		"The task runs in batches: a worker receives many runs at once. A batch starts when it is full, or when its first run has waited for `batch_max_interval`.",
	},
	cause.BatchGroupFull: {Wait, "{1 batch is|batches are} running for the group {2q}, which is the maximum of the task", "one of these batches finishes", diagnosticCommand(getRunCommand), ""},
	cause.RateLimited: {
		Wait, "the task needs {5} units of the rate limit {1q}, and {4} of {2} are left (per {3})", "the rate limit resets, in {6}", diagnosticCommand("limpet rate-limit list"),
		"The task uses units of a rate limit, and other tasks have used the units of the current time window. At the end of the window, the limit resets. Tasks with the highest priority get units first, and the oldest among equals.",
	},
	cause.RateUnknown: {Blocked, "the rate limit {1q} does not exist", "somebody creates it", solvingCommand("limpet rate-limit put {1} --limit N"), ""},
	cause.RatePaused: {
		Wait, "the rate limit {1q} is paused", "the pause ends, in {2}, or somebody ends it", solvingCommand("limpet rate-limit resume {1}"),
		"A program or an operator has paused the rate limit until a set time. To end the pause now, use `limpet rate-limit resume KEY`.",
	},
	cause.RateTooLow: {Never, "the task needs {2} units of the rate limit {1q}, which allows only {3}", "somebody raises the limit", solvingCommand("limpet rate-limit put {1} --limit {2} --per {4}"), ""},
	cause.KeyPending: {Wait, "the leader has not evaluated the key of the concurrency limit or rate limit yet", "the leader has evaluated the expression", diagnosticCommand(getRunCommand), ""},

	cause.PinWorkerLost: {
		Blocked, lostAgoText, "{2} reconnects, or somebody releases the run from it; a restarted program is a new worker", abandonWorkerCommand(workerGoneReason),
		"The worker that has the state of the run is lost, has stopped or has drained. Resume a drained worker with `limpet worker resume`. Start other workers again: a worker with an identity (`limpet agent`, or the label `limpet.identity`) gets its runs back. To continue without the state, use `limpet pin release` or `limpet pin move`. To decide this for all runs of a workflow, use `limpet workflow set W on_lost=restart`, `on_lost=fail` or `on_lost=repin`.",
	},
	cause.PinAgentLost:       {Blocked, lostAgoText, "its agent (`limpet agent --identity {6}`) is started again, or somebody moves the run to another worker", diagnosticCommand(getPinnedWorkerCommand), ""},
	cause.PinPlaceEmpty:      {Blocked, lostAgoText, "a worker with the identity {6q} starts, or somebody moves the run to another worker", diagnosticCommand(getPinnedWorkerCommand), ""},
	cause.PinWorkerStopped:   {Blocked, stoppedAgoText, "somebody releases the run from it; a restarted program is a new worker", abandonWorkerCommand("its worker has stopped"), ""},
	cause.PinAgentStopped:    {Blocked, stoppedAgoText, "its agent (`limpet agent --identity {6}`) is started again, or somebody moves the run to another worker", diagnosticCommand(getPinnedWorkerCommand), ""},
	cause.PinPlaceStopped:    {Blocked, stoppedAgoText, "a worker with the identity {6q} starts, or somebody moves the run to another worker", diagnosticCommand(getPinnedWorkerCommand), ""},
	cause.PinLeaseDrained:    {Blocked, pinnedToText + ", whose drain ended {5} ago", "somebody resumes the worker while its process still runs, or moves the run to another worker", solvingCommand(resumeWorkerCommand), ""},
	cause.PinWorkerForgotten: {Blocked, pinnedToText + ", which no longer exists", "somebody moves the run to another worker", solvingCommand(releasePinCommand), ""},
	cause.PinStateGone: {
		Never, pinnedToText + ", which has lost the state of the run: {*}", "somebody releases the run from its worker", solvingCommand(releasePinCommand),
		"A worker with the same identity started without the state of the run. The run cannot continue as it was. Release its pin, cancel the run or replay it.",
	},
	cause.PinWorkerTooSmall: {Never, pinnedToText + ", which has fewer slots than the task needs", "the worker restarts with more slots, or somebody moves the run to another worker", abandonWorkerCommand("its worker is too small"), ""},
	cause.PinLabelsUnmet: {
		Never, pinnedToText + ", which {*}", "the worker restarts so that it can run the task, or somebody moves the run to another worker", abandonWorkerCommand("its worker cannot run it"),
		"The run is pinned to a worker that cannot run this task: the worker restarted without the action or without a required label. Restart the worker as it was, or release the pin.",
	},
	cause.PinStreamDown: {
		Blocked, pinnedToText + ", which has been disconnected for {5} ({*})", "the worker reconnects, or its lease is lost", diagnosticCommand(getPinnedWorkerCommand),
		"The connection of the worker broke, so it cannot receive tasks. It may still be running. SDKs reconnect automatically. If the worker does not reconnect within its lease time, it counts as lost.",
	},
	cause.PinWorkerDrained: {Blocked, pinnedToText + ", which has drained and accepts no tasks", "somebody resumes the worker, or moves the run to another worker", solvingCommand(resumeWorkerCommand), ""},
	cause.PinWorkerDraining: {
		Blocked, pinnedToText + ", which is draining", "another worker has room for the run, or somebody resumes this worker", solvingCommand(resumeWorkerCommand),
		"An operator drains the worker, or the worker is shutting down. SOFT runs move to another worker as soon as one has room. HARD runs continue on this worker until it has drained.",
	},
	cause.PinWorkerPaused: {
		Blocked, pinnedToText + ", which is paused", "somebody resumes the worker", solvingCommand(resumeWorkerCommand),
		"The worker that has the state of the run is paused. If an operator paused it, `limpet audit` shows who and why. SDKs also pause their worker while it shuts down.",
	},
	cause.PinWorkerFull: {
		Wait, pinnedToText + ", which has no free slot", "a task on that worker finishes", diagnosticCommand(getPinnedWorkerCommand),
		"The worker that has the state of the run is busy with other tasks. If this happens often, give the worker more slots, or pin fewer runs to it. A SOFT task uses another worker after the time in the setting `soft-patience`.",
	},
	cause.BehindInQueue: {
		Wait, pinnedToText + ", and the task is next in the queue of that worker", "the leader assigns the next tasks", diagnosticCommand(getPinnedWorkerCommand),
		"Other tasks that wait for the same workers come first: tasks with a higher priority, then tasks of older runs. `limpet explain` shows the position in the queue. A call can also wait for its key to be loaded from the disk.",
	},
	cause.NextInLine: {Wait, "{1 worker has|workers have} room, and the task is among the next to be assigned", "the leader assigns the next tasks", command{}, ""},

	cause.NoWorkerRegistered: {
		Blocked, "no worker has registered the action {1q}", "a worker registers it", diagnosticCommand(workersCommand),
		"No worker can run the task. Start one. If one is running, check that the names of the workflow and the task match, and that the worker uses a token of the same tenant.",
	},
	cause.NoWorkerAlive: {
		Blocked, "no live and active worker has the action {2q}, which {1 worker has|workers have} registered", "a worker with this action connects or is resumed", diagnosticCommand(workersCommand),
		"All workers that can run the task have stopped, or are lost, paused or draining. Start a worker, or resume one with `limpet worker resume`.",
	},
	cause.LabelsUnmet: {
		Blocked, "{1 live worker has|live workers have} the action {2q}, but not the required labels, such as {3q}", "a worker with these labels connects", diagnosticCommand(workersCommand),
		"The task requires labels that no live worker has. For each worker, `limpet explain` shows the required value and the value of the worker.",
	},
	cause.LabelsUnmetByAll: {Blocked, "{1 known worker has|known workers have} the action {2q}, but not the required labels", "a worker with these labels connects", diagnosticCommand(workersCommand), ""},
	cause.SlotCostTooBig: {
		Never, "{1 suitable worker has|suitable workers have} too few slots for the task", "a larger worker connects", diagnosticCommand(workersCommand),
		"The task needs more slots than the largest worker has, or slots of a type that no worker has. Start a larger worker, or reduce the slots of the task.",
	},
	cause.SlotCostTooBigForAll: {Never, "{1 known worker has|known workers have} the action {2q}, but too few slots for the task", "a larger worker connects", diagnosticCommand(workersCommand), ""},
	cause.NoWorkerForAllTasks: {
		Blocked, "the run is HARD, and no live worker can run all of its tasks: {*; }", "a worker that can run all of them connects", diagnosticCommand(workersCommand),
		"All tasks of a HARD run run on the same worker, which needs all their actions, labels and slots. Register all tasks of the workflow on one worker. During a deployment, the run starts as soon as the first new worker connects.",
	},
	cause.SlotsFull: {
		Wait, "{1 suitable worker has|suitable workers have} no free slots", "a task on one of them finishes", diagnosticCommand(workersCommand),
		"All workers that can run the task are busy. If the queue grows, add workers or slots.",
	},
	cause.NoRoomForRun: {Wait, "{1 worker has|workers have} room for the task, but not for all waiting tasks of the run", "a worker has room for all of them, or {2} have passed", diagnosticCommand(workersCommand), ""},
	cause.NotWaiting:   {Wait, "not waiting", "", command{}, ""},

	cause.LeaseNotLive: {
		Blocked, "the lease of the worker is {1}", "the worker connects", diagnosticCommand("limpet worker get {worker}"),
		"The worker is not connected, so it receives no tasks. If its program still runs, it reconnects automatically. A worker that has stopped returns only if its program starts again with the same identity.",
	},
	cause.WorkerStopped: {Blocked, "the worker has stopped", "its program starts again with the same identity; without an identity, the program is a new worker", diagnosticCommand(workersCommand), ""},
	cause.WorkerDrained: {
		Blocked, "the worker has drained and accepts no tasks", "somebody resumes the worker", solvingCommand("limpet worker resume {worker}"),
		"The worker has drained. Stop it, or resume it.",
	},
	cause.WorkerPaused: {
		Blocked, "the worker is paused and accepts no new tasks", "somebody resumes the worker", solvingCommand("limpet worker resume {worker}"),
		"If an operator paused the worker, `limpet audit` shows who and why. SDKs also pause their worker while it shuts down.",
	},
	cause.WorkerDraining: {
		Blocked, "the worker is draining, and accepts only work that can't move to another worker", "somebody resumes the worker", solvingCommand("limpet worker resume {worker}"),
		"The worker accepts no new runs, so that it can be stopped. `limpet worker get` shows its unfinished runs.",
	},
	cause.StepStreamClosed: {
		Blocked, "the worker accepts no durable tasks because its stream of steps is closed", "the worker opens the stream again, or is restarted", diagnosticCommand("limpet worker get {worker}"),
		"Durable tasks send their steps through a stream of their own. SDKs open it again about three seconds after a break. If it stays closed, restart the worker: Hatchet's SDKs for Python, Go and Ruby give up after a proxy has cancelled the stream. Under `limpet agent`, the stream stays open.",
	},
	cause.PinStepStreamClosed: {Blocked, pinnedToText + ", whose stream of steps has been closed for {5}", "the worker opens the stream again, or is restarted", diagnosticCommand(getPinnedWorkerCommand), ""},
	cause.NoStepStream:        {Blocked, "{1 live worker has|live workers have} the action {2q}, but no open stream of steps", "a worker opens the stream again, or is restarted", diagnosticCommand(workersCommand), ""},
	cause.SlotsTaken: {
		Wait, "all slots of the worker are in use", "a task on the worker finishes", diagnosticCommand("limpet worker get {worker}"),
		"The worker runs as many tasks as its slots allow.",
	},

	cause.NoQuorum: {
		Blocked, "the cluster has no leader, so no task can be assigned and nothing can be changed", "a majority of the voting nodes can reach each other", diagnosticCommand("limpet cluster status"),
		"Fewer than a majority of the nodes can reach each other, or an election is in progress, which takes a second or two. The answer shows the state of one node and may be out of date. Start the missing nodes with their data directories. Do not delete the data of the remaining nodes. If a majority is lost for good, use `limpet recover`.",
	},
	cause.LeaderSettling: {
		Wait, "the leader is new, and gives workers {1} more to reconnect before they count as lost", "this time has passed, or the worker sends a sign of life", diagnosticCommand("limpet cluster status"),
		"A new leader needs a moment to learn which workers are silent. After a restart of all nodes or a longer outage, it gives workers one lease time to reconnect. After that, silent workers count as lost, and their tasks are assigned again. A worker can be lost sooner if gossip finds its process gone, or if it has had no connection for two lease times. Time under earlier leaders counts too.",
	},
	cause.NodeUnreachable: {
		Blocked, "the other nodes cannot reach this node", "the node runs and can be reached", diagnosticCommand("limpet cluster status"),
		"The node is down, or its network is interrupted. Check its process and its log. If the node is lost for good, use `limpet cluster remove`.",
	},
	cause.NodeWithoutVote: {
		Wait, "the node receives the log, but has no vote yet", "the node has answered for 10 s without interruption", diagnosticCommand("limpet cluster status"),
		"The node joined recently. It gets a vote when its log is up to date.",
	},
	cause.NodeAbstains: {
		Wait, "the node has incomplete data, and does not vote", "a leader has brought the node up to date", diagnosticCommand("limpet cluster status"),
		"The node started with an empty, incomplete or outdated data directory. It copies the data when the other nodes have a leader. `/readyz?verbose` on the node shows what it waits for.",
	},
	cause.DiskFails: {
		Blocked, "the latest write to the disk of the node failed", "the disk accepts writes again", diagnosticCommand("limpet cluster status"),
		"Free space on the disk of the node, or replace the disk. The other nodes continue without it.",
	},
}

// commandFor returns the command that the guide suggests for a reason. For some codes, it depends on the arguments of
// the reason.
func commandFor(g guide, r cause.Reason) command {
	if r.Code.Name() == cause.ConditionsPending.Name() && len(r.Args) == 0 { // the task waits for no event
		return diagnosticCommand(getRunCommand)
	}
	return g.suggestion
}

// flagWithValue matches a flag of a suggested command, with the placeholder of its value.
var flagWithValue = regexp.MustCompile(` --[a-z-]+ \{(\w+)\}`)

// GuideTo returns the guide to a reason, for the run or worker with the given ID. Reasons that this build doesn't know,
// because a newer node has sent them, have the urgency Wait.
func GuideTo(r cause.Reason, run, worker string) Guide {
	g, ok := guides[r.Code]
	if !ok {
		return Guide{Urgency: Wait, Summary: Reason(r)}
	}
	return g.fill(r, run, worker)
}

// fill replaces the placeholders of the template.
func (g guide) fill(r cause.Reason, run, worker string) Guide {
	do := commandFor(g, r)
	value := func(place string) string {
		switch place {
		case "run":
			return run
		case "worker":
			return worker
		}
		return placeholderValue(place, r, Reason)
	}
	line := flagWithValue.ReplaceAllStringFunc(do.line, func(flag string) string {
		if value(flagWithValue.FindStringSubmatch(flag)[1]) == "" {
			return ""
		}
		return flag
	})
	return Guide{
		Urgency: g.urgency, Summary: fillPlaceholders(g.summary, r), Clears: fillPlaceholders(g.clears, r),
		Do: shell.Fill(line, value), Solves: do.solvesProblem, Caution: fillPlaceholders(do.caution, r),
	}
}

// ForStickyKey adapts a guide to a run with a sticky key. The commands for pins refuse such a run, because only its whole
// key can move. releaseHelps says whether the run stops waiting if the key is released.
func (g Guide) ForStickyKey(key string, releaseHelps bool) Guide {
	const releasesKey = "releases the key"
	g.Clears = strings.NewReplacer(
		"releases the run from its worker", releasesKey, "releases the run from it", releasesKey, "moves the run to another worker", releasesKey,
	).Replace(g.Clears)
	name := func(string) string { return key }
	switch {
	case !strings.HasPrefix(g.Do, "limpet pin "):
	case releaseHelps:
		g.Do, g.Caution = shell.Fill("limpet key release {}", name), "the key continues on another worker, without the state that was not saved"
	default:
		g.Do, g.Solves, g.Caution = shell.Fill("limpet key get {}", name), false, ""
	}
	return g
}

// ForStoppingWorker adapts a guide to a worker that drains because its program is stopping. Resuming it doesn't help.
func (g Guide) ForStoppingWorker(worker string) Guide {
	if strings.HasPrefix(g.Do, "limpet worker resume ") {
		g.Summary += "; its program is stopping"
		g.Clears = "the program has stopped, and another worker or a new process has taken over"
		g.Do, g.Solves = shell.Fill("limpet worker get {}", func(string) string { return worker }), false
	}
	return g
}

// UrgencyOf returns the urgency of the reason with the code c.
func UrgencyOf(c cause.Code) Urgency { return cmp.Or(guides[c].urgency, Wait) }
