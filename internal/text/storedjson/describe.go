// Package storedjson converts the stored keys of classes to the JSON that users see: in answers of the HTTP API and the
// command line, and in the lines of an export. It never decodes a value, so numbers and texts stay exact.
package storedjson

import (
	"bytes"
	"encoding/json"
	"time"
	"unicode/utf8"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// Key describes a stored key. api/openapi.yaml explains the members.
type Key struct {
	Class   string          `json:"class"`
	Key     string          `json:"key"`
	State   json.RawMessage `json:"state,omitempty"`
	Lists   map[string]List `json:"lists,omitempty"`
	Timers  []Timer         `json:"timers"`
	Bytes   int64           `json:"bytes"`
	Updated string          `json:"updated"`
	Expires string          `json:"expires,omitempty"`
}

// List describes a stored list without its items.
type List struct {
	Length     int64  `json:"length"`
	Bytes      int64  `json:"bytes"`
	Generation string `json:"generation"`
}

// Page contains some items of a stored list. Next is the start of the following page, or 0 on the last page.
type Page struct {
	Items      []json.RawMessage `json:"items"`
	Start      int64             `json:"start"`
	Next       int64             `json:"next,omitempty"`
	Length     int64             `json:"length"`
	Generation string            `json:"generation"`
}

// DescribePage converts a page of a list.
func DescribePage(p *limpetv1.ReadListResponse) Page {
	out := Page{Items: valuesOf(p.GetItems()), Start: p.GetStart(), Length: p.GetLength(), Generation: p.GetGeneration()}
	if end := out.Start + int64(len(out.Items)); end < out.Length {
		out.Next = end
	}
	return out
}

// Timer describes a timer and its tries.
type Timer struct {
	timerSetting

	Run       string `json:"run_id,omitempty"`
	IsRunning bool   `json:"running"`
	Failures  int32  `json:"failures"`
	Retry     string `json:"retry,omitempty"`
	Problem   string `json:"problem,omitempty"`
}

// timerSetting is the part of a timer that an export has.
type timerSetting struct {
	Name     string          `json:"name"`
	Method   string          `json:"method"`
	Argument json.RawMessage `json:"argument,omitempty"`
	Hints    json.RawMessage `json:"hints,omitempty"`
	Due      string          `json:"due"`
	CallID   string          `json:"call_id,omitempty"`
}

// Describe converts a key. withValues must be true if k was read with its values.
func Describe(k *limpetv1.StoredKeyInfo, withValues bool) Key {
	out := Key{
		Class: k.GetSpace(), Key: k.GetKey(), Lists: map[string]List{}, Timers: []Timer{}, Bytes: k.GetBytes(),
		Updated: formatTime(k.GetUpdatedUnixMs()), Expires: formatTime(k.GetExpiresUnixMs()),
	}
	if withValues {
		out.State = stateOf(k)
	}
	for _, l := range k.GetLists() {
		out.Lists[l.GetName()] = List{l.GetLength(), l.GetBytes(), l.GetGeneration()}
	}
	for _, t := range k.GetTimers() {
		out.Timers = append(out.Timers, Timer{settingOf(t), t.GetRunId(), t.GetIsRunning(), t.GetFailures(), formatTime(t.GetRetryUnixMs()), t.GetProblem()})
	}
	return out
}

func settingOf(t *limpetv1.TimerInfo) timerSetting {
	// A date of 0 would mean that the timer has none.
	return timerSetting{t.GetName(), t.GetMethod(), optionalValue(t.GetArgument()), optionalValue(t.GetHints()), formatTime(max(1, t.GetDueUnixMs())), t.GetCallId()}
}

// stateOf returns the fields of a key as one object.
func stateOf(k *limpetv1.StoredKeyInfo) json.RawMessage {
	out := []byte("{")
	for i, f := range k.GetFields() {
		if i > 0 {
			out = append(out, ',')
		}
		name, _ := encode(f.GetName()) // every string can be encoded
		out = append(append(append(out, name...), ':'), valueOf(f.GetValue())...)
	}
	return append(out, '}')
}

// valueOf returns a stored value. Nodes accept only JSON, but a client must not print anything else as a part of its JSON.
func valueOf(text string) json.RawMessage {
	if value := []byte(text); json.Valid(value) && utf8.Valid(value) {
		return value
	}
	quoted, _ := encode(text) // every string can be encoded
	return quoted
}

func valuesOf(items []string) []json.RawMessage {
	out := make([]json.RawMessage, len(items))
	for i, item := range items {
		out[i] = valueOf(item)
	}
	return out
}

func optionalValue(text string) json.RawMessage {
	if text == "" {
		return nil
	}
	return valueOf(text)
}

// encode is like [json.Marshal], but doesn't escape HTML, so that stored values keep their bytes and their size.
func encode(v any) ([]byte, error) {
	var out bytes.Buffer
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	err := e.Encode(v)
	return bytes.TrimSuffix(out.Bytes(), []byte("\n")), err
}

// formatTime formats Unix milliseconds. It returns an empty string for 0.
func formatTime(ms int64) string {
	if ms == 0 {
		return ""
	}
	return time.UnixMilli(ms).UTC().Format("2006-01-02T15:04:05.000Z07:00")
}
