package state

import (
	"github.com/limpet-dev/limpet/fsm/clock"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/label"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/output"
	"github.com/limpet-dev/limpet/fsm/trigger"
)

type (
	// Label is a label of a worker. Its value is either a text or a number.
	Label = label.Label
	// LabelWish is a label that a task requires or prefers on its worker.
	LabelWish = label.Wish
	// Instant is a point in cluster time, in nanoseconds.
	Instant = clock.Instant
	// Seq is the number of a command. It orders objects by their creation.
	Seq = clock.Seq
	// Stamp contains the times that the leader writes into a log entry.
	Stamp = clock.Stamp
)

type (
	// TenantID identifies a tenant. Package ids describes all types of IDs.
	TenantID = ids.Tenant
	// WorkflowID identifies a workflow.
	WorkflowID = ids.Workflow
	// VersionID identifies a version of a workflow.
	VersionID = ids.Version
	// WorkerID identifies a worker.
	WorkerID = ids.Worker
	// RunID identifies a run.
	RunID = ids.Run
	// TaskRunID identifies a task run.
	TaskRunID = ids.TaskRun
	// NodeID identifies a coordinator node.
	NodeID = ids.Node
	// SessionID identifies a stream of a worker.
	SessionID = ids.Session
)

type (
	// Schedule starts runs of a workflow at certain times.
	Schedule = trigger.Schedule
	// ScheduleID identifies a schedule.
	ScheduleID = trigger.ScheduleID
	// Event is an event from outside of the cluster. It can start runs, and meet the conditions of tasks.
	Event = trigger.Event
	// EventStart is the result of an event for one workflow.
	EventStart = trigger.Start
	// Filter selects the events that start runs of a workflow.
	Filter = trigger.Filter
	// FilterID identifies a filter.
	FilterID = trigger.FilterID
	// RateLimit limits the number of units that tasks may use in a window of time.
	RateLimit = limitstate.RateLimit
	// LogLine is a log line of a task.
	LogLine = output.Line
	// Chunk is a piece of the output that a task streams.
	Chunk = output.Chunk
)
