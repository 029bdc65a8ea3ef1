package fsm

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Traits tells other packages how to treat a kind of command. For example, some commands can be delayed under high
// load.
type Traits struct {
	// Remembered means that the result of the command is stored under its request ID, because the command must not be
	// applied again when its caller retries. All other commands are harmless when repeated: callers choose the IDs of
	// new objects, reports name their attempt, and the leader's own commands name the epoch or session that they refer
	// to. This property must never be removed from a kind: a log may contain the command and its repetition.
	Remembered bool
	// Report is Start or End if the command is a worker's report about an attempt. The worker keeps the slot of the
	// task occupied until a node has answered the report.
	Report Report
	// Output is true for commands with logs, streamed output or messages of topics. They can be delayed under high load.
	Output bool
	// Runs is true for commands that start or replay runs. [DemandOf] returns their number.
	Runs bool
	// Needs is the feature that the command belongs to, or the zero Feature if all builds know the command. While the
	// cluster lacks the feature, a node must not propose the command, because nodes with an older build would stop.
	// Only RaiseLevel is proposed earlier, when all nodes know the new level.
	Needs feature.Feature
}

// NewWork reports whether a command adds work to the cluster. An overloaded cluster refuses new work first. It must
// still accept reports, cancellations and sessions, because they reduce the load or are rare.
func (t Traits) NewWork() bool { return t.Runs || t.Output }

// Report is the kind of a worker's report about an attempt.
type Report uint8

// The kinds of reports. NoReport is for all other commands.
const (
	NoReport Report = iota
	// Start reports that the task has started.
	Start
	// End reports that the attempt has completed, failed or been cancelled.
	End
)

// Attempt identifies one attempt of a task run.
type Attempt struct {
	Tenant state.TenantID
	Task   state.TaskRunID
	Number int32 // the number of the attempt, or -1 for the current one
}

// Demand describes the work that a command adds to the cluster.
type Demand struct {
	// Roots counts the new runs that no task has spawned. Children counts the runs that a task has spawned and waits
	// for.
	Roots, Children int
	// Events are the events that the command pushes. An event can start runs, and tasks may wait for it.
	Events []*limpetv1.Event
}

// commandInfo contains the traits of one kind of command, and the function that applies it.
type commandInfo struct {
	Traits

	matches   func(kind any) bool
	apply     func(m *Machine, c Command) (Result, *Refusal)
	attemptOf func(c Command) Attempt // returns the attempt that a report is about; nil for other commands
}

// newCommandInfo returns the row of commandTable for one kind of command. get is the generated getter for the arguments
// of the command, and apply is the function that applies it.
func newCommandInfo[K, A any](t Traits, get func(Command) A, apply func(*Machine, A) (Result, *Refusal)) commandInfo {
	return commandInfo{
		Traits:  t,
		matches: func(kind any) bool { _, ok := kind.(K); return ok },
		apply:   func(m *Machine, c Command) (Result, *Refusal) { return apply(m, get(c)) },
	}
}

// newReportInfo returns the row of commandTable for one kind of worker report.
func newReportInfo[K any, A interface {
	GetTenantId() string
	GetTaskRunId() string
	GetAttempt() int32
	GetEra() int64
}](what Report, get func(Command) A, apply func(*Machine, A) (Result, *Refusal)) commandInfo {
	r := newCommandInfo[K](Traits{Report: what}, get, apply)
	r.attemptOf = func(c Command) Attempt {
		a := get(c)
		return Attempt{state.TenantID(a.GetTenantId()), state.TaskRunID(a.GetTaskRunId()), a.GetAttempt()}
	}
	return r
}

// commandTable has one row for each kind of command. The most frequent kinds come first, because findCommandInfo
// searches from the top.
var commandTable = []commandInfo{ //nolint:gochecknoglobals // a table that is never changed
	newReportInfo[*limpetv1.Command_ReportCompleted](End, Command.GetReportCompleted, (*Machine).reportCompleted),
	newCommandInfo[*limpetv1.Command_Assign](Traits{}, Command.GetAssign, (*Machine).assign),
	newCommandInfo[*limpetv1.Command_TriggerRuns](Traits{Runs: true}, Command.GetTriggerRuns, (*Machine).triggerRuns),
	newReportInfo[*limpetv1.Command_ReportStarted](Start, Command.GetReportStarted, (*Machine).reportStarted),
	newReportInfo[*limpetv1.Command_ReportFailed](End, Command.GetReportFailed, (*Machine).reportFailed),
	newReportInfo[*limpetv1.Command_ReportCancelled](End, Command.GetReportCancelled, (*Machine).reportCancelled),
	newCommandInfo[*limpetv1.Command_PutStep](Traits{Needs: feature.MethodSteps}, Command.GetPutStep, (*Machine).putStep),
	newCommandInfo[*limpetv1.Command_MarkUnusedSteps](Traits{Needs: feature.StepHistory}, Command.GetMarkUnusedSteps, (*Machine).markUnusedSteps),
	newCommandInfo[*limpetv1.Command_ForgetStep](Traits{Needs: feature.ForgottenSteps, Remembered: true}, Command.GetForgetStep, (*Machine).forgetStep),
	newCommandInfo[*limpetv1.Command_SettleHeldCalls](Traits{Needs: feature.CallsInDoubt, Remembered: true}, Command.GetSettleHeldCalls, (*Machine).settleHeldCalls),
	newCommandInfo[*limpetv1.Command_PutNote](Traits{Needs: feature.KeyNotes}, Command.GetPutNote, (*Machine).putNote),
	newCommandInfo[*limpetv1.Command_PutLogs](Traits{Output: true, Remembered: true}, Command.GetPutLogs, (*Machine).putLogs),
	newCommandInfo[*limpetv1.Command_PutChunks](Traits{Output: true}, Command.GetPutChunks, (*Machine).putChunks),
	newCommandInfo[*limpetv1.Command_PublishMessages](Traits{Needs: feature.Topics, Output: true}, Command.GetPublishMessages, (*Machine).publishMessages),
	newCommandInfo[*limpetv1.Command_PushEvents](Traits{Runs: true, Remembered: true}, Command.GetPushEvents, (*Machine).pushEvents),
	newCommandInfo[*limpetv1.Command_JudgeCondition](Traits{}, Command.GetJudgeCondition, (*Machine).judgeCondition),

	newCommandInfo[*limpetv1.Command_AddWait](Traits{Needs: feature.DurableTasks, Remembered: true}, Command.GetAddWait, (*Machine).addWait),
	newCommandInfo[*limpetv1.Command_AddChildren](Traits{Needs: feature.DurableTasks, Remembered: true}, Command.GetAddChildren, (*Machine).addChildren),
	newCommandInfo[*limpetv1.Command_AddMemo](Traits{Needs: feature.DurableTasks, Remembered: true}, Command.GetAddMemo, (*Machine).addMemo),
	newCommandInfo[*limpetv1.Command_SetMemo](Traits{Needs: feature.DurableTasks}, Command.GetSetMemo, (*Machine).setMemo),
	newCommandInfo[*limpetv1.Command_EvictTask](Traits{Needs: feature.DurableTasks}, Command.GetEvictTask, (*Machine).evictTask),
	newCommandInfo[*limpetv1.Command_RestoreTask](Traits{Needs: feature.DurableTasks}, Command.GetRestoreTask, (*Machine).restoreTask),
	newCommandInfo[*limpetv1.Command_BranchTask](Traits{Needs: feature.DurableTasks, Runs: true, Remembered: true}, Command.GetBranchTask, (*Machine).branchTask),

	newCommandInfo[*limpetv1.Command_ReplayTasks](Traits{Runs: true, Remembered: true}, Command.GetReplayTasks, (*Machine).replayTasks),
	newCommandInfo[*limpetv1.Command_CancelTasks](Traits{Remembered: true}, Command.GetCancelTasks, func(m *Machine, c *limpetv1.CancelTasks) (Result, *Refusal) {
		return m.cancelTasks(c, cause.CancelRequested)
	}),
	newCommandInfo[*limpetv1.Command_RefreshTimeout](Traits{Remembered: true}, Command.GetRefreshTimeout, (*Machine).refreshTimeout),
	newCommandInfo[*limpetv1.Command_ReleaseSlot](Traits{}, Command.GetReleaseSlot, (*Machine).releaseSlot),
	newCommandInfo[*limpetv1.Command_ReleasePin](Traits{Remembered: true}, Command.GetReleasePin, (*Machine).releasePin),
	newCommandInfo[*limpetv1.Command_MovePin](Traits{Remembered: true}, Command.GetMovePin, (*Machine).movePin),

	newCommandInfo[*limpetv1.Command_AttachSession](Traits{Remembered: true}, Command.GetAttachSession, (*Machine).attachSession),
	newCommandInfo[*limpetv1.Command_DetachSession](Traits{}, Command.GetDetachSession, (*Machine).detachSession),
	newCommandInfo[*limpetv1.Command_SuspectSessions](Traits{}, Command.GetSuspectSessions, (*Machine).suspectSessions),
	newCommandInfo[*limpetv1.Command_LoseLease](Traits{}, Command.GetLoseLease, (*Machine).loseLease),
	newCommandInfo[*limpetv1.Command_RegisterWorker](Traits{}, Command.GetRegisterWorker, (*Machine).registerWorker),
	newCommandInfo[*limpetv1.Command_RemoveWorker](Traits{Remembered: true}, Command.GetRemoveWorker, (*Machine).removeWorker),
	newCommandInfo[*limpetv1.Command_PutWorkerLabels](Traits{Remembered: true}, Command.GetPutWorkerLabels, (*Machine).putWorkerLabels),
	newCommandInfo[*limpetv1.Command_SetWorkerMode](Traits{Remembered: true}, Command.GetSetWorkerMode, (*Machine).setWorkerMode),
	newCommandInfo[*limpetv1.Command_ReportExit](Traits{Remembered: true}, Command.GetReportExit, (*Machine).reportExit),

	newCommandInfo[*limpetv1.Command_PutWorkflow](Traits{Remembered: true}, Command.GetPutWorkflow, (*Machine).putWorkflow),
	newCommandInfo[*limpetv1.Command_SetWorkflow](Traits{Remembered: true}, Command.GetSetWorkflow, (*Machine).setWorkflow),
	newCommandInfo[*limpetv1.Command_DeleteWorkflow](Traits{Remembered: true}, Command.GetDeleteWorkflow, (*Machine).deleteWorkflow),

	newCommandInfo[*limpetv1.Command_PauseWorkflow](Traits{Needs: feature.WorkflowPause, Remembered: true}, Command.GetPauseWorkflow, (*Machine).pauseWorkflow),
	newCommandInfo[*limpetv1.Command_PutFilter](Traits{Needs: feature.EventFilters, Remembered: true}, Command.GetPutFilter, (*Machine).putFilter),
	newCommandInfo[*limpetv1.Command_DeleteFilter](Traits{Needs: feature.EventFilters, Remembered: true}, Command.GetDeleteFilter, (*Machine).deleteFilter),
	newCommandInfo[*limpetv1.Command_PutWebhook](Traits{Needs: feature.Webhooks, Remembered: true}, Command.GetPutWebhook, (*Machine).putWebhook),
	newCommandInfo[*limpetv1.Command_DeleteWebhook](Traits{Needs: feature.Webhooks, Remembered: true}, Command.GetDeleteWebhook, (*Machine).deleteWebhook),

	newCommandInfo[*limpetv1.Command_Bootstrap](Traits{}, Command.GetBootstrap, (*Machine).bootstrap),
	newCommandInfo[*limpetv1.Command_PutSettings](Traits{Remembered: true}, Command.GetPutSettings, (*Machine).putSettings),
	newCommandInfo[*limpetv1.Command_RecordAct](Traits{Remembered: true}, Command.GetRecordAct, (*Machine).recordAct),
	newCommandInfo[*limpetv1.Command_PutKey](Traits{}, Command.GetPutKey, (*Machine).putKey),
	newCommandInfo[*limpetv1.Command_RaiseLevel](Traits{Needs: feature.Levels}, Command.GetRaiseLevel, (*Machine).raiseLevel),
	newCommandInfo[*limpetv1.Command_RevokeToken](Traits{Needs: feature.TokenRevocation, Remembered: true}, Command.GetRevokeToken, (*Machine).revokeToken),
	newCommandInfo[*limpetv1.Command_PutTenant](Traits{Needs: feature.Tenants, Remembered: true}, Command.GetPutTenant, (*Machine).putTenant),
	newCommandInfo[*limpetv1.Command_DeleteTenant](Traits{Needs: feature.Tenants, Remembered: true}, Command.GetDeleteTenant, (*Machine).deleteTenant),
	newCommandInfo[*limpetv1.Command_PutSchedules](Traits{Needs: feature.Schedules, Remembered: true}, Command.GetPutSchedules, (*Machine).putSchedules),
	newCommandInfo[*limpetv1.Command_SetSchedules](Traits{Needs: feature.Schedules, Remembered: true}, Command.GetSetSchedules, (*Machine).setSchedules),
	newCommandInfo[*limpetv1.Command_DeleteSchedules](Traits{Needs: feature.Schedules, Remembered: true}, Command.GetDeleteSchedules, (*Machine).deleteSchedules),
	newCommandInfo[*limpetv1.Command_FireSchedule](Traits{Needs: feature.Schedules, Runs: true}, Command.GetFireSchedule, (*Machine).fireSchedule),
	newCommandInfo[*limpetv1.Command_PutRateLimit](Traits{Needs: feature.RateLimits, Remembered: true}, Command.GetPutRateLimit, (*Machine).putRateLimit),
	newCommandInfo[*limpetv1.Command_DeleteRateLimit](Traits{Needs: feature.RateLimits, Remembered: true}, Command.GetDeleteRateLimit, (*Machine).deleteRateLimit),
	newCommandInfo[*limpetv1.Command_PauseRateLimit](Traits{Needs: feature.RateLimits, Remembered: true}, Command.GetPauseRateLimit, (*Machine).pauseRateLimit),
	newCommandInfo[*limpetv1.Command_ResumeRateLimit](Traits{Needs: feature.RateLimitResume, Remembered: true}, Command.GetResumeRateLimit, (*Machine).resumeRateLimit),
	newCommandInfo[*limpetv1.Command_ReleaseKey](Traits{Needs: feature.KeyRelease, Remembered: true}, Command.GetReleaseKey, (*Machine).releaseKey),
	newCommandInfo[*limpetv1.Command_KeepToken](Traits{Needs: feature.TokenRecords, Remembered: true}, Command.GetKeepToken, (*Machine).keepToken),
	newCommandInfo[*limpetv1.Command_ReleaseStickyKey](Traits{Needs: feature.StickyKeys, Remembered: true}, Command.GetReleaseStickyKey, (*Machine).releaseStickyKey),
	newCommandInfo[*limpetv1.Command_EvictStickyKey](Traits{Needs: feature.StickyKeys}, Command.GetEvictStickyKey, (*Machine).evictStickyKey),
	newCommandInfo[*limpetv1.Command_RenewFence](Traits{Needs: feature.FenceRenewal}, Command.GetRenewFence, (*Machine).renewFence),
	newCommandInfo[*limpetv1.Command_ImportStoredKeys](Traits{Needs: feature.StoredClasses, Remembered: true}, Command.GetImportStoredKeys, (*Machine).importStoredKeys),
	newCommandInfo[*limpetv1.Command_DeleteStoredKeys](Traits{Needs: feature.StoredClasses, Remembered: true}, Command.GetDeleteStoredKeys, (*Machine).deleteStoredKeys),
	newCommandInfo[*limpetv1.Command_ParkKeys](Traits{Needs: feature.ParkedKeys}, Command.GetParkKeys, (*Machine).parkKeys),
	newCommandInfo[*limpetv1.Command_LoadKeys](Traits{Needs: feature.ParkedKeys}, Command.GetLoadKeys, (*Machine).loadKeys),
	newCommandInfo[*limpetv1.Command_UploadListPart](Traits{Needs: feature.StoredLists}, Command.GetUploadListPart, (*Machine).uploadListPart),
	newCommandInfo[*limpetv1.Command_PutFolder](Traits{Needs: feature.Folders}, Command.GetPutFolder, (*Machine).putFolder),
	newCommandInfo[*limpetv1.Command_ClaimResource](Traits{Needs: feature.Resources}, Command.GetClaimResource, (*Machine).claimResource),
	newCommandInfo[*limpetv1.Command_ReportTraffic](Traits{Needs: feature.Ports}, Command.GetReportTraffic, (*Machine).reportTraffic),
	newCommandInfo[*limpetv1.Command_ConfirmRemovedFolders](Traits{Needs: feature.Folders}, Command.GetConfirmRemovedFolders, (*Machine).confirmRemovedFolders),
	newCommandInfo[*limpetv1.Command_ReportDiskSpace](Traits{Needs: feature.DiskSpace}, Command.GetReportDiskSpace, (*Machine).reportDiskSpace),
	newCommandInfo[*limpetv1.Command_ForgetDisk](Traits{Needs: feature.Folders, Remembered: true}, Command.GetForgetDisk, (*Machine).forgetDisk),
	newCommandInfo[*limpetv1.Command_UploadPayload](Traits{Needs: feature.Topics, Output: true}, Command.GetUploadPayload, (*Machine).uploadPayload),
	newCommandInfo[*limpetv1.Command_ResetTopic](Traits{Needs: feature.Topics, Remembered: true}, Command.GetResetTopic, (*Machine).resetTopic),
	newCommandInfo[*limpetv1.Command_DeleteTopic](Traits{Needs: feature.Topics, Remembered: true}, Command.GetDeleteTopic, (*Machine).deleteTopic),
}

// findCommandInfo returns the row of commandTable for a command, or nil if this build doesn't know its kind.
func findCommandInfo(c Command) *commandInfo {
	kind := c.GetKind()
	for i := range commandTable {
		if commandTable[i].matches(kind) {
			return &commandTable[i]
		}
	}
	return nil
}

// TraitsOf returns the traits of a command, or no traits if this build doesn't know its kind.
func TraitsOf(c Command) Traits {
	if r := findCommandInfo(c); r != nil {
		return r.Traits
	}
	return Traits{}
}

// isRemembered reports whether the result of a command is stored under its request ID. A repetition then returns the
// stored result and changes nothing.
func isRemembered(c Command) bool {
	return len(c.GetRequestId()) > 0 && (c.GetRemember() || TraitsOf(c).Remembered)
}

// callHandler calls the function that applies this kind of command.
func (m *Machine) callHandler(c Command) (Result, *Refusal) {
	r := findCommandInfo(c)
	if r == nil {
		// DecodeEntry refuses such entries, so this is a bug of a caller that builds entries itself.
		panic(fmt.Sprintf("fsm: command of unknown kind %T: upgrade this node", c.GetKind()))
	}
	return r.apply(m, c)
}

// RunSpecsOf returns the runs that a command asks for by the names of their workflows, and their tenant. These are
// triggers, and the child runs of durable tasks. Code that prepares, checks or counts new runs finds them here, so that
// it treats all of them alike.
func RunSpecsOf(c Command) (state.TenantID, []*limpetv1.RunSpec) {
	if children := c.GetAddChildren(); children != nil {
		return state.TenantID(children.GetTenantId()), children.GetRuns()
	}
	return state.TenantID(c.GetTriggerRuns().GetTenantId()), c.GetTriggerRuns().GetRuns()
}

// FeatureOf returns the feature that a command and the values of its fields need, or the zero Feature if all builds
// support them. While the cluster lacks the feature, a node must not propose the command.
func FeatureOf(c Command) feature.Feature {
	if c.GetSetWorkflow().GetCancelled() == limpetv1.Cancelled_CANCELLED_DEFAULT {
		return feature.DefaultCancelled
	}
	if f, changesLists := featureOfLists(c); changesLists {
		return f
	}
	if hasKeptError(c) {
		return feature.KeptErrors
	}
	if c.GetForgetStep().GetIsCall() || c.GetTriggerRuns().GetPast() != nil {
		return feature.ContinuedCalls
	}
	if hasInnerStep(c) {
		return feature.InnerSteps
	}
	if slices.ContainsFunc(c.GetPutChunks().GetChunks(), (*limpetv1.Chunk).GetIsDropped) {
		return feature.LongAnswers
	}
	limits := c.GetPutTenant().GetLimits()
	setsStoredQuota := limits != nil && limits.StoredBytes != nil
	if setsStoredQuota || c.GetReportCompleted().GetCommit() != nil {
		return feature.StoredClasses
	}
	if put := c.GetPutSettings(); put != nil {
		if s, _, _ := settings.Read(put.GetSettings()); s.Disk != (settings.Disk{}) {
			return feature.ValuesOnDisk
		}
	}
	if len(c.GetRegisterWorker().GetClasses()) > 0 {
		return feature.WorkerClasses
	}
	if slices.ContainsFunc(c.GetPutChunks().GetChunks(), (*limpetv1.Chunk).GetIsJson) {
		return feature.StreamedValues
	}
	if usesStickyKeys(c) {
		return feature.StickyKeys
	}
	if namesWorker(c) {
		return feature.NamedWorkers
	}
	if hasCallerKey(c) {
		return feature.CallerKeys
	}
	if usesRunRetries(c) {
		return feature.RunRetries
	}
	if l := c.GetPutTenant().GetLimits(); l != nil && (l.TopicBytes != nil || l.TopicSeconds != nil) {
		return feature.Topics
	}
	restarts := func(o limpetv1.OnLost) bool { return o == limpetv1.OnLost_ON_LOST_RESTART }
	_, specs := RunSpecsOf(c)
	if restarts(c.GetSetWorkflow().GetOnLost()) ||
		slices.ContainsFunc(specs, func(r *limpetv1.RunSpec) bool { return restarts(r.GetOnLost()) }) ||
		slices.ContainsFunc(c.GetPushEvents().GetEvents(), func(e *limpetv1.Event) bool { return restarts(e.GetOnLost()) }) {
		return feature.RestartOnLost
	}
	if c.GetAttachSession().GetSteps() || c.GetDetachSession().GetSteps() {
		return feature.StepStreams
	}
	if c.GetSetWorkerMode().GetUnlessDraining() {
		return feature.PauseUnlessDraining
	}
	if c.GetSetWorkerMode().GetStopping() {
		return feature.StickyKeys
	}
	return TraitsOf(c).Needs
}

// ReportOf returns the kind of a worker's report, and the attempt that the report is about. It returns NoReport for all
// other commands.
func ReportOf(c Command) (Report, Attempt) {
	r := findCommandInfo(c)
	if r == nil || r.attemptOf == nil {
		return NoReport, Attempt{}
	}
	return r.Report, r.attemptOf(c)
}

// DemandOf returns the amount of work that a command adds. A replay counts as one new root run for each ID in the
// command. A new branch of a durable task and a schedule that is due count as one root run each.
func DemandOf(c Command) (d Demand) {
	_, specs := RunSpecsOf(c)
	for _, r := range specs {
		if r.GetParentTaskRunId() != "" || c.GetAddChildren() != nil {
			d.Children++
		} else {
			d.Roots++
		}
	}
	d.Roots += len(c.GetReplayTasks().GetIds()) + len(c.GetReplayTasks().GetChildren())
	if c.GetBranchTask() != nil {
		d.Roots++
	}
	if c.GetFireSchedule().GetTick() != 0 {
		d.Roots++
	}
	d.Events = c.GetPushEvents().GetEvents()
	return d
}

// WasApplied reports whether the state contains a stored result for the command's request ID. If so, proposing the
// command again would only return this result.
func WasApplied(v state.View, c Command) bool {
	if !isRemembered(c) { // the result of such a command is never stored, so it needs no lookup in this large table
		return false
	}
	_, ok := v.StoredResult(string(c.GetRequestId()))
	return ok
}

// applyCommand gives a command the next sequence number, and applies it. If the command is a repeated request whose
// result is stored, applyCommand returns that result and changes nothing.
func (m *Machine) applyCommand(c Command) Result {
	s := m.st
	seq := s.NextSeq()
	m.firstEffect = len(m.effects)
	id := string(c.GetRequestId())
	keep := isRemembered(c)
	if keep { // the results of all other commands are never stored, so they need no lookup in this large table
		if old, ok := s.StoredResult(id); ok {
			r := storedResult(old)
			r.RequestID, r.Seq, r.Ignored = id, seq, true
			return r
		}
	}
	r, refusal := m.callHandler(c)
	m.finishCommand()
	r.RequestID, r.Seq, r.Refusal = id, seq, refusal
	mayPassLater := refusal != nil && (refusal.Code == CodeBusy || refusal.Code == CodeExhausted)
	if keep && !mayPassLater {
		m.storeResult(id, r)
	}
	return r
}

func (m *Machine) bootstrap(c *limpetv1.Bootstrap) (Result, *Refusal) {
	s := m.st
	if id := s.ClusterID(); id != "" {
		return Result{IDs: []string{id}, Ignored: true}, nil
	}
	if !ids.Valid(c.GetTenantId()) {
		return Result{}, refuse(CodeInvalid, "tenant_id", c.GetTenantId(), cause.MustBeUUID)
	}
	if c.GetClusterId() == "" || c.GetKeyId() == "" || len(c.GetKey()) == 0 {
		return Result{}, refuse(CodeInvalid, "bootstrap", c.GetClusterId(), cause.BootstrapMissing)
	}
	if c.GetSettings() != nil {
		if _, refusal := m.putSettings(&limpetv1.PutSettings{Settings: c.GetSettings()}); refusal != nil {
			return Result{}, refusal
		}
	}
	if level := int(c.GetLevel()); level > s.Level() {
		s.SetLevel(level)
	}
	s.SetClusterID(c.GetClusterId())
	s.SetTenant(&state.Tenant{ID: state.TenantID(c.GetTenantId()), Name: c.GetTenantName(), CreatedWall: s.Wall()})
	s.SetKey(&state.Key{ID: c.GetKeyId(), Private: c.GetKey(), Public: c.GetPublicKey(), CreatedWall: s.Wall()})
	return Result{IDs: []string{c.GetClusterId()}}, nil
}

func (m *Machine) putSettings(c *limpetv1.PutSettings) (Result, *Refusal) {
	s, wrong, got := settings.Read(c.GetSettings())
	if wrong != "" {
		return Result{}, refuse(CodeInvalid, wrong, itoa(got), cause.NegativeSetting)
	}
	if !m.st.Has(feature.ValuesOnDisk) {
		s.Disk = settings.Disk{}
	}
	m.st.SetSettings(s)
	return Result{}, nil
}

// The results of requests are stored so that a repeated request doesn't apply its command twice. A result is deleted
// after maxStoredResultAge, or earlier if there are more than maxStoredResults results. It is kept for at least
// minStoredResultAge, because clients repeat requests for a shorter time.
const (
	maxStoredResultAge = 2 * time.Minute
	minStoredResultAge = 20 * time.Second
	maxStoredResults   = 100_000
)

// storedResult converts the stored result of a request to a [Result].
func storedResult(r *state.StoredResult) Result {
	res := Result{IDs: r.IDs}
	for _, place := range r.Taken {
		if i, err := strconv.Atoi(place); err == nil {
			res.Taken = append(res.Taken, i)
		}
	}
	if r.Code != CodeNone {
		res.Refusal = &Refusal{Code: r.Code, Field: r.Field, Got: r.Got, Want: r.Want, Hint: r.Hint}
		if r.Why != nil {
			res.Refusal.Why = *r.Why
		}
	}
	return res
}

// storeResult stores the result of a request.
func (m *Machine) storeResult(id string, res Result) {
	s := m.st
	r := &state.StoredResult{ID: id, Seq: s.Seq(), At: s.Now(), IDs: res.IDs}
	for _, i := range res.Taken {
		r.Taken = append(r.Taken, itoa(i))
	}
	if refusal := res.Refusal; refusal != nil {
		why := truncateReason(refusal.Why)
		r.Code, r.Field, r.Got, r.Why = refusal.Code, refusal.Field, refusal.Got, &why
		if !s.Has(feature.ReasonCodes) {
			r.Why = nil
			r.Want, r.Hint = refusal.Stored()
		}
	}
	s.AddStoredResult(r)
}

func (m *Machine) removeOldResults() {
	s := m.st
	for range removalLimit(s.CountStoredResults() - maxStoredResults) {
		at, ok := s.OldestStoredResultTime()
		if !ok || s.Now().Sub(at) < storedResultAge(s.View) {
			return
		}
		s.DeleteOldestStoredResult()
	}
}

// storedResultAge returns how long the oldest stored result is kept.
func storedResultAge(v state.View) time.Duration {
	if v.CountStoredResults() > maxStoredResults {
		return minStoredResultAge
	}
	return maxStoredResultAge
}
