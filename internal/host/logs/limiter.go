package logs

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

const (
	// window is the time for which the lines of one kind are counted before their number is logged.
	window = 30 * time.Second
	// maxLinesPerWindow is the number of lines in a window for kinds that are not known to be frequent.
	maxLinesPerWindow = 20
	// maxKinds limits the size of each table of kinds, because clients can choose some of the
	// texts. All further kinds are counted as one.
	maxKinds = 256
	// maxKindLength is the number of bytes at the beginning of a message that identify its kind.
	maxKindLength = 80
	// remoteArg is the name of the argument with the address of the other end of a connection or
	// packet. Lines with this argument are treated as frequent.
	remoteArg = "from"

	// EventWithoutRun is the message that an event has started no run of a workflow that it
	// triggers. Each workflow has its own limit.
	EventWithoutRun = "an event started no run of a workflow that it triggers"
	// IgnoredInRequest is the message about a part of a request that has no effect. Each warning has its own limit.
	IgnoredInRequest = "part of a request was ignored"
	// UnknownWorker is the message about a worker of another cluster.
	UnknownWorker = "a worker that is not registered tries to connect; restart its program"
	// UnknownToken is the message about a program with the token of another cluster.
	UnknownToken = "a program uses the token of another cluster"
)

// StaleField is the name of a field in the lines about a client of another cluster. Its value names the outdated item:
// StaleWorkerID or StaleToken. `limpet dev` reads this field in the logs of its nodes.
const (
	StaleField    = "stale"
	StaleWorkerID = "worker_id"
	StaleToken    = "token"
)

// Limiter decides which lines are written. It is safe for use by multiple goroutines.
type Limiter struct {
	mu  sync.Mutex
	log hclog.Logger
	// frequent contains the kinds that clients and peers are known to cause, and others the rest.
	// The tables are separate, because clients can fill the first one.
	frequent, others map[string]*lineKind
}

// lineKind counts the lines of one kind in the current window.
type lineKind struct {
	remaining int // number of lines that can still be written
	omitted   int // number of lines that were left out
	level     hclog.Level
	msg       string // message of the last line that was left out
	args      []any
}

// omittedCount is the type of the argument with the number of lines that were left out. It marks the lines that this
// package writes itself.
type omittedCount int

// NewLimited returns a logger with the given options that leaves out lines if there are too many of the same kind.
func NewLimited(opts *hclog.LoggerOptions) hclog.Logger {
	l := &Limiter{frequent: map[string]*lineKind{}, others: map[string]*lineKind{}}
	options := *opts
	options.Exclude = func(level hclog.Level, msg string, args ...any) bool {
		isExcludedByCaller := opts.Exclude != nil && opts.Exclude(level, msg, args...)
		return isExcludedByCaller || l.excludeLine(level, msg, args)
	}
	l.log = hclog.New(&options)
	return l.log
}

// excludeLine reports whether a line is left out. It must not log anything, because the logger is
// locked.
func (l *Limiter) excludeLine(level hclog.Level, msg string, args []any) bool {
	if level < hclog.Info { // debug lines are written only while an operator wants them
		return false
	}
	name, frequent, isOwn := kindOf(msg, args)
	if isOwn {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	kinds, limit := l.others, maxLinesPerWindow
	if frequent {
		kinds, limit = l.frequent, 1
	}
	if kinds[name] == nil && len(kinds) >= maxKinds {
		name = ""
	}
	k := kinds[name]
	if k == nil {
		k = &lineKind{remaining: limit}
		name = strings.Clone(name) // the message can be long, and must not stay in memory
		kinds[name] = k
		time.AfterFunc(window, func() { l.endWindow(kinds, name) })
	}
	if k.remaining > 0 {
		k.remaining--
		return false
	}
	k.omitted++
	k.level, k.msg, k.args = level, msg, args
	return true
}

// endWindow ends a window, and logs the number of lines that were left out. If there were any, the next
// window begins at once, and lines in it are only counted.
func (l *Limiter) endWindow(kinds map[string]*lineKind, name string) {
	l.mu.Lock()
	k := kinds[name]
	if k.omitted == 0 {
		delete(kinds, name)
		l.mu.Unlock()
		return
	}
	kinds[name] = &lineKind{}
	time.AfterFunc(window, func() { l.endWindow(kinds, name) })
	l.mu.Unlock()
	l.log.Log(k.level, k.msg, append(slices.Clip(k.args), "like_it", omittedCount(k.omitted), "within", window)...)
}

// isFrequent reports whether clients or peers are known to cause lines with this message. The
// result separateBy is the name of an argument: lines with different values of this argument have
// separate limits. It is empty if there is no such argument.
func isFrequent(msg string) (separateBy string, ok bool) {
	switch {
	// The leader of Raft calls a dead node several times a second.
	case strings.HasPrefix(msg, "failed to heartbeat to"), strings.HasPrefix(msg, "failed to appendEntries to"):
		return "peer", true
	// Memberlist writes a line for each invalid packet, and net/http for invalid requests.
	case strings.HasPrefix(msg, "memberlist: "), strings.HasPrefix(msg, "http: "):
		return "", true
	// A node without free file descriptors tries to accept connections 20 times a second.
	case msg == "accept a peer connection":
		return "", true
	// Any number of events can trigger a workflow that has no worker.
	case msg == EventWithoutRun:
		return "workflow", true
	// A program repeats its mistake in each call.
	case msg == IgnoredInRequest:
		return "warning", true
	default:
		return "", false
	}
}

// kindOf returns a text that is the same for all lines of a kind, and whether the kind is known to
// be frequent. The result isOwn is true for lines that this package writes itself.
func kindOf(msg string, args []any) (name string, frequent, isOwn bool) {
	separateBy, frequent := isFrequent(msg)
	value := ""
	for i := 0; i+1 < len(args); i += 2 {
		if _, count := args[i+1].(omittedCount); count {
			return "", false, true
		}
		switch args[i] {
		case remoteArg:
			frequent = true
		case separateBy:
			value = fmt.Sprint(args[i+1])
		}
	}
	return constantPart(msg) + value, frequent, false
}

// constantPart returns the beginning of a message, up to the first part that can differ between lines
// of the same kind: a number, an address or a quotation.
func constantPart(msg string) string {
	if i := strings.Index(msg, remoteArg+"="); i >= 0 {
		msg = msg[:i]
	}
	if i := strings.IndexAny(msg, `0123456789'"([`); i >= 0 {
		msg = msg[:i]
	}
	return msg[:min(len(msg), maxKindLength)]
}
