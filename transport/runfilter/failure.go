package runfilter

import (
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

const (
	// groupIDLength is the number of hexadecimal digits in the ID of a group.
	groupIDLength = 10
	// maxPatternRunes is shorter than the line in a row. Otherwise, the length of a number would decide where a long
	// pattern ends.
	maxPatternRunes = 120
	// maxErrorSearch limits the text that is searched for in errors, in bytes.
	maxErrorSearch = 1000
)

// Failure identifies a group of failed runs.
type Failure struct {
	Workflow state.WorkflowID
	Task     string // empty if the version of the run was deleted
	Pattern  string // see [ErrorPattern]
}

// FailureOf returns the group of a failed run.
func FailureOf(v state.View, row *runindex.Row) Failure {
	return Failure{Workflow: row.Workflow, Task: FailedTaskName(v, row), Pattern: ErrorPattern(row.Error)}
}

// FailedTaskName returns the name of the task that has failed a run, or an empty string if the run's version was deleted.
func FailedTaskName(v state.View, row *runindex.Row) string {
	return v.Task(&state.TaskRun{Version: row.Version, Index: row.FailedTask}).Name
}

// ID returns a short name of the group, which is the same on all nodes.
func (f Failure) ID() string {
	sum := sha256.Sum256([]byte(string(f.Workflow) + "\x00" + f.Task + "\x00" + f.Pattern))
	return hex.EncodeToString(sum[:groupIDLength/2])
}

// SetGroup selects the failed runs of the group with an ID. An empty ID selects all runs.
func (f *Filter) SetGroup(field, id string) error {
	if _, err := hex.DecodeString(id); id != "" && (err != nil || len(id) != groupIDLength) {
		return input.Invalid(field, id, "must be the ID of a group of failures, which has 10 hexadecimal digits", "see `limpet run failures`")
	}
	f.Group = strings.ToLower(id)
	return nil
}

// SetError selects the runs with a failed task whose error contains a text, in upper or lower case.
func (f *Filter) SetError(field, text string) error {
	if len(text) > maxErrorSearch {
		return input.Invalid(field, input.Shorten(text), "must have at most 1000 bytes", "search for a part of the error")
	}
	f.Error = strings.ToLower(text)
	return nil
}

func (f *Filter) matchesErrorText(text string) bool {
	return f.Error == "" || strings.Contains(strings.ToLower(text), f.Error)
}

// matchesFailure reports whether a run meets the conditions Error and Group.
func (f *Filter) matchesFailure(v state.View, r *state.Run) bool {
	f.cost += len(r.Tasks)
	tasks := v.TasksOf(r)
	if f.Group != "" && (r.Status != state.Failed || FailureOf(v, new(runindex.RowOf(r, tasks))).ID() != f.Group) {
		return false
	}
	contains := f.matchesErrorText
	return f.Error == "" || slices.ContainsFunc(tasks, func(t *state.TaskRun) bool {
		if t.Status != state.Failed {
			return false
		}
		text := say.End(t.Cause, t.Error, t.Why)
		f.cost += len(text) / bytesPerCost
		// Some SDKs send errors as JSON, which escapes a part of the text that users see.
		if contains(text) {
			return true
		}
		return strings.ContainsRune(text, '\\') && (contains(taskerror.Message(text)) || contains(taskerror.WithStackTrace(text)))
	})
}

// ErrorPattern replaces the numbers and IDs in the line of an error with *, so that errors of the same kind become equal.
func ErrorPattern(line string) string {
	const uuidLength = 36
	out := make([]byte, 0, len(line))
	addStar := func() {
		// Decimal numbers, times and addresses become a single star.
		if n := len(out); n > 1 && out[n-2] == '*' && strings.IndexByte(".,:-", out[n-1]) >= 0 {
			out = out[:n-1]
		} else if n == 0 || out[n-1] != '*' {
			out = append(out, '*')
		}
	}
	for i := 0; i < len(line); {
		end := i
		for end < len(line) && kindOfByte(line[end]) != otherByte {
			end++
		}
		switch word := line[i:end]; {
		case word == "":
			out, end = append(out, line[i]), i+1
		case len(word) == 8 && len(line) >= i+uuidLength && ids.Valid(strings.ToLower(line[i:i+uuidLength])):
			end = i + uuidLength
			addStar()
		case looksLikeID(word, i > 0 && line[i-1] == '_'):
			addStar()
		default:
			for _, c := range []byte(word) {
				if kindOfByte(c) == digitByte {
					addStar()
				} else {
					out = append(out, c)
				}
			}
		}
		i = end
	}
	if runes := []rune(string(out)); len(runes) > maxPatternRunes {
		return string(runes[:maxPatternRunes]) + "…"
	}
	return string(out)
}

// byteKind is the kind of an ASCII character in a word.
type byteKind uint8

const (
	otherByte byteKind = iota
	digitByte
	lowerByte
	upperByte
)

func kindOfByte(c byte) byteKind {
	switch {
	case c >= '0' && c <= '9':
		return digitByte
	case c >= 'a' && c <= 'z':
		return lowerByte
	case c >= 'A' && c <= 'Z':
		return upperByte
	}
	return otherByte
}

// camelCase matches names such as TaskRunError, in which no lower-case letter stands alone.
var camelCase = regexp.MustCompile(`^([A-Z]*[a-z]{2,})+[A-Z]*$`)

// looksLikeID reports whether a word of ASCII letters and digits seems to be generated, like a hash or a random token.
// hasPrefix is true if it follows an underscore, as in cus_NffrFeUfNV2Hib.
func looksLikeID(word string, hasPrefix bool) bool {
	const minHexLetters, minToken = 6, 10
	hasDigit := strings.ContainsAny(word, "0123456789")
	if digits := strings.TrimPrefix(word, "0x"); !strings.ContainsFunc(digits, func(r rune) bool { return !unicode.Is(unicode.ASCII_Hex_Digit, r) }) {
		return hasDigit || len(digits) > minHexLetters
	}
	changes, digitChanges := 0, 0
	for i := 1; i < len(word); i++ {
		if before, kind := kindOfByte(word[i-1]), kindOfByte(word[i]); before != kind {
			changes++
			if before == digitByte || kind == digitByte {
				digitChanges++
			}
		}
	}
	changesOften := 5*changes >= 2*len(word)
	looksRandom := len(word) >= minToken && (changesOften || (hasPrefix && changes > 0))
	return digitChanges > 2 || (looksRandom && !camelCase.MatchString(word))
}
