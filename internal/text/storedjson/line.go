package storedjson

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/jsontext"
)

// ExampleLine is the smallest kind of line in an import.
const ExampleLine = `{"class":"chat","key":"17","state":{"lines":["hello"]}}`

// maxLineDepth is the limit of encoding/json, which describes the errors. The limit for a value is lower, and is checked later.
const maxLineDepth = 10_000

var wholeNumber = regexp.MustCompile(`^-?[0-9]+$`)

// FormatLine returns the line of a key in an export, without a line break. A key that has only timers has no member "state".
func FormatLine(k *limpetv1.StoredKeyInfo) ([]byte, error) {
	line := struct {
		Class    string                   `json:"class"`
		Key      string                   `json:"key"`
		State    json.RawMessage          `json:"state,omitempty"`
		Lists    map[string]listBeginning `json:"lists,omitempty"`
		Timers   []timerSetting           `json:"timers,omitempty"`
		Expires  string                   `json:"expires,omitempty"`
		Revision string                   `json:"revision,omitempty"`
	}{Class: k.GetSpace(), Key: k.GetKey(), Lists: map[string]listBeginning{}, Expires: formatTime(k.GetExpiresUnixMs()), Revision: k.GetRevision()}
	if k.GetVersion() != "" {
		line.State = stateOf(k)
	}
	for _, l := range k.GetLists() {
		line.Lists[l.GetName()] = listBeginning{l.GetLength(), valuesOf(l.GetItems())}
	}
	for _, t := range k.GetTimers() {
		line.Timers = append(line.Timers, settingOf(t))
	}
	return encode(line)
}

// Line is a line of an import.
type Line struct {
	// Key lacks the lists. If ContinuesKey is true, the line only adds items to the key of the previous line.
	Key          *limpetv1.ImportedKey
	ContinuesKey bool
	Lists        []Items
}

// Name returns the class and the key, with a slash between them.
func (l Line) Name() string { return l.Key.GetSpace() + "/" + l.Key.GetKey() }

// ParseLine reads a line of an import, which must be valid UTF-8. It checks only the form; see class.CheckImportedKey for the
// values. A member that is null counts as missing, because databases export empty columns so.
func ParseLine(line []byte) (Line, error) {
	compact, ok := jsontext.Compact(string(line), maxLineDepth)
	if !ok {
		return Line{}, explainSyntax(line)
	}
	// Answers of the HTTP API have the last two members, which have no meaning here.
	m, err := readMembers("", compact, []string{"class", "key", "state", "lists", "timers", "expires"}, "revision", "list", "start", "items", "bytes", "updated")
	if err != nil {
		return Line{}, err
	}
	if wholeNumber.MatchString(m["key"]) {
		m["key"] = `"` + m["key"] + `"`
	}
	out := &limpetv1.ImportedKey{Commit: &limpetv1.Commit{}}
	var errs [7]error
	out.Space, errs[0] = parseText("class", m["class"])
	out.Key, errs[1] = parseText("key", m["key"])
	if isSet(m["list"]) || isSet(m["start"]) || isSet(m["items"]) {
		items, err := parseMoreItems(m)
		return Line{out, true, []Items{items}}, cmp.Or(errs[0], errs[1], err)
	}
	var lists []Items
	if isSet(m["lists"]) {
		lists, errs[5] = parseLists(m["lists"])
	}
	if isSet(m["state"]) {
		out.Commit.Changes, errs[2] = parseState(m["state"])
	}
	if isSet(m["state"]) || isSet(m["lists"]) {
		EnsureState(out)
	}
	if isSet(m["timers"]) {
		out.Commit.Timers, errs[3] = parseTimers(m["timers"])
	}
	if isSet(m["expires"]) {
		out.ExpiresUnixMs, errs[4] = parseTime("expires", m["expires"])
	}
	if isSet(m["revision"]) {
		out.Revision, errs[6] = parseText("revision", m["revision"])
	}
	if err = cmp.Or(errs[:]...); err == nil && len(out.GetCommit().GetChanges())+len(out.GetCommit().GetTimers()) == 0 {
		err = errors.New("state is missing; a key needs a state, lists or timers")
	}
	return Line{Key: out, Lists: lists}, err
}

// explainSyntax returns the error for a line that isn't JSON.
func explainSyntax(line []byte) error {
	if errors.Is(json.NewDecoder(bytes.NewReader(line)).Decode(new(json.RawMessage)), io.ErrUnexpectedEOF) {
		return errors.New("the JSON is incomplete; each key needs one line of its own, so give jq the flag -c; an interrupted export ends like this too")
	}
	return fmt.Errorf("not JSON: %w; each line must be an object like %s", json.Compact(&bytes.Buffer{}, line), ExampleLine)
}

// EnsureState adds a change without an effect if the key has no change. Otherwise, the cluster would store no state and no lists.
func EnsureState(k *limpetv1.ImportedKey) {
	if len(k.GetCommit().GetChanges()) == 0 {
		k.Commit.Changes = []*limpetv1.FieldChange{{Name: "_", Operation: limpetv1.FieldChange_REMOVE}}
	}
}

func isSet(value string) bool { return value != "" && value != "null" }

func parseState(value string) (out []*limpetv1.FieldChange, _ error) {
	if value[0] != '{' {
		return nil, input.Invalid("state", value, "must be a JSON object", `write it without quotes around it, as in {"lines":[]}`)
	}
	for pair := range slices.Chunk(jsontext.Split(value), 2) {
		name, err := parseText("state", pair[0])
		if err != nil {
			return nil, err
		}
		out = append(out, &limpetv1.FieldChange{Name: name, Operation: limpetv1.FieldChange_SET, Value: pair[1]})
	}
	return out, nil
}

func parseTimers(value string) (out []*limpetv1.TimerSetting, _ error) {
	if value[0] != '[' {
		return nil, input.Invalid("timers", value, "must be a list", `for example [{"name":"nudge","method":"remind","due":"2030-01-31T12:00:00Z"}]`)
	}
	for i, item := range jsontext.Split(value) {
		path := "timers[" + strconv.Itoa(i) + "]."
		// Answers of the HTTP API also describe the tries of a timer. An imported timer begins again.
		m, err := readMembers(path, item, []string{"name", "method", "argument", "hints", "due"}, "call_id", "run_id", "running", "failures", "retry", "problem")
		if err != nil {
			return nil, err
		}
		name, nameErr := parseText(path+"name", m["name"])
		method, methodErr := parseText(path+"method", m["method"])
		due, dueErr := parseTime(path+"due", m["due"])
		if err := cmp.Or(nameErr, methodErr, dueErr); err != nil {
			return nil, err
		}
		timer := &limpetv1.TimerSetting{Name: name, Method: strings.ToLower(method), Argument: m["argument"], Hints: m["hints"], AtUnixMs: due}
		if isSet(m["call_id"]) {
			if timer.CallId, err = parseText(path+"call_id", m["call_id"]); err != nil {
				return nil, err
			}
		}
		out = append(out, timer)
	}
	return out, nil
}

// readMembers returns the members of an object, which may have only the usual and the other names. path begins the fields in errors.
func readMembers(path, object string, usual []string, others ...string) (map[string]string, error) {
	field := cmp.Or(strings.TrimSuffix(path, "."), "the line")
	if object[0] != '{' {
		hint := ""
		if path == "" {
			hint = "write one key on each line, like " + ExampleLine
		}
		return nil, input.Invalid(field, object, "must be a JSON object", hint)
	}
	out := map[string]string{}
	for pair := range slices.Chunk(jsontext.Split(object), 2) {
		name, err := parseText(field, pair[0])
		switch {
		case err != nil:
			return nil, err
		case out[name] != "":
			return nil, fmt.Errorf("%s occurs twice", path+name)
		case !slices.Contains(usual, name) && !slices.Contains(others, name):
			hint := "use " + choice.Or(usual)
			if near := input.Closest(input.Shorten(name), slices.Concat(usual, others)); near != "" {
				hint = "did you mean " + near + "?"
			}
			return nil, fmt.Errorf("unknown field %q; %s", path+input.Shorten(name), hint)
		}
		out[name] = pair[1]
	}
	return out, nil
}

func parseText(field, value string) (string, error) {
	if !isSet(value) {
		return "", fmt.Errorf("%s is missing", field)
	}
	if value[0] == '"' && !strings.Contains(value, `\`) {
		return value[1 : len(value)-1], nil
	}
	var text string
	if json.Unmarshal([]byte(value), &text) != nil {
		return "", input.Invalid(field, value, "must be a text in double quotes", "")
	}
	// The decoder silently replaces half of a surrogate pair.
	const replacement = string(utf8.RuneError)
	if n := strings.Count(text, replacement); n > 0 && n > strings.Count(value, replacement)+strings.Count(strings.ToLower(value), `\ufffd`) {
		return "", input.Invalid(field, value, "must be valid Unicode", "")
	}
	return text, nil
}

// parseTime returns Unix milliseconds. The time needs a zone, because a guess could move a timer by hours.
func parseTime(field, value string) (int64, error) {
	text, err := parseText(field, value)
	if !isSet(value) {
		return 0, err
	}
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04:05Z0700", "2006-01-02T15:04:05Z07"} {
		if t, err := time.Parse(layout, strings.Replace(text, " ", "T", 1)); err == nil && t.UnixMilli() > 0 {
			return t.UnixMilli(), nil
		}
	}
	return 0, input.Invalid(field, cmp.Or(text, value), "must be a time after 1970 with its zone", "for example 2030-01-31T12:00:00Z")
}
