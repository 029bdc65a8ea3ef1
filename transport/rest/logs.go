package rest

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// defaultLogLines is the default for the number of returned lines.
const defaultLogLines = 1000

type logList struct {
	Pagination pagination `json:"pagination"`
	Rows       []logItem  `json:"rows"`
}

type logItem struct {
	CreatedAt time.Time       `json:"createdAt"`
	Message   string          `json:"message"`
	Metadata  json.RawMessage `json:"metadata"`
	TaskRun   string          `json:"taskExternalId"`
	Name      string          `json:"taskDisplayName"`
	Retry     int32           `json:"retryCount"`
	Attempt   int32           `json:"attempt"`
	Level     string          `json:"level,omitempty"`
}

// logFilter selects log lines. Empty fields match all lines.
type logFilter struct {
	since, until int64 // time of the log line, in Unix nanoseconds
	levels       []string
	search       string // text to search for, in lower case
	attempt      int    // attempt of the task run, counted from 1
}

// listLogs returns the log lines of a task run in the order of their arrival, or in reverse order.
func (s *server) listLogs(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	f := q.logFilter()
	reverse := q.oneOf("order_by_direction", "ASC", "DESC") == "DESC"
	limit, offset := q.limitAndOffset(defaultLogLines)
	if q.err != nil {
		return nil, q.err
	}
	view, t, err := s.findTask(r, tenant)
	if err != nil {
		return nil, err
	}
	var lines []*state.LogLine
	for line := range view.Logs(t.ID) {
		if f.matches(line) {
			lines = append(lines, line)
		}
	}
	if reverse {
		slices.Reverse(lines)
	}
	run, _ := view.Run(t.Run)
	name := displayName(view.Task(t).Name, run)
	out := logList{Pagination: newPagination(limit, offset, len(lines)), Rows: []logItem{}}
	for _, line := range lines[min(offset, len(lines)):min(offset+limit, len(lines))] {
		out.Rows = append(out.Rows, logItem{
			CreatedAt: time.Unix(0, line.Wall).UTC(), Message: line.Message, Metadata: jsonObject(line.Metadata),
			TaskRun: string(t.ID), Name: name, Retry: line.Attempt, Attempt: line.Attempt + 1, Level: sdkLogLevel(line.Level),
		})
	}
	return out, nil
}

func (q *query) logFilter() logFilter {
	f := logFilter{search: strings.ToLower(q.text("search")), attempt: q.number("attempt", 0, 1, maxAttempt)}
	var err error
	f.since, err = parseTime("since", q.text("since"), math.MinInt64)
	q.addError(err)
	f.until, err = parseTime("until", q.text("until"), math.MaxInt64)
	q.addError(err)
	for i, text := range q.list("levels") {
		word := sdkLogLevel(text)
		if word == "" {
			q.addError(input.Invalid(fmt.Sprintf("levels[%d]", i), text, "must be DEBUG, INFO, WARN or ERROR", ""))
		}
		f.levels = append(f.levels, word)
	}
	return f
}

func (f *logFilter) matches(line *state.LogLine) bool {
	return line.Wall >= f.since && line.Wall <= f.until &&
		(len(f.levels) == 0 || slices.Contains(f.levels, sdkLogLevel(line.Level))) &&
		(f.attempt == 0 || f.attempt == int(line.Attempt)+1) &&
		strings.Contains(strings.ToLower(line.Message), f.search)
}

// sdkLogLevel converts a log level to one of the four that SDKs know. It returns "" for an unknown level.
func sdkLogLevel(level string) string {
	switch word := strings.ToUpper(level); word {
	case "DEBUG", "INFO", "WARN", "ERROR":
		return word
	case "TRACE":
		return "DEBUG"
	case "LOG", "NOTICE":
		return "INFO"
	case "WARNING":
		return "WARN"
	case "CRITICAL", "FATAL":
		return "ERROR"
	}
	return ""
}
