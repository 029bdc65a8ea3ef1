package expression

import (
	"bytes"
	"encoding/json"
	"strings"
	"unicode/utf8"
)

// Most keys are one field of the input. Each call of a class evaluates input.key for its sticky key, and string(input.key)
// for its limit. Decoding the whole input costs far more than finding this field, so the evaluator scans the text
// instead. The scan gives up in every case in which the general evaluation might fail or return something else, so
// results, errors and steps are the same, apart from [Result.SetupSteps].
//
// Many expressions can read one event. So an event is scanned for only one field, and not after it was decoded.

const (
	// plainFieldSteps is the number of steps that the general evaluation counts for a variable and one field.
	plainFieldSteps = 2
	// maxPlainDigits is less than the 309 digits from which a number can be too large to decode.
	maxPlainDigits = 300
)

// plainField is the result of a successful scan.
type plainField struct {
	name              string
	payload, metadata []byte
	value             string
}

// readPlainField returns the result and the steps of a valid expression like input.key or string(input.key), if the field
// is a string without escapes. It returns false if the expression needs the general evaluation.
func (e *Evaluator) readPlainField(text string, event *Event) (value string, steps int, ok bool) {
	name, isConverted := plainFieldName(text)
	isDecoded := isSameSlice(e.payload.raw, event.Payload)
	if name == "" || e.scope != Keys || len(event.Filter) > 0 || isDecoded {
		return "", 0, false
	}
	last := &e.lastField
	if !isSameSlice(last.payload, event.Payload) || !isSameSlice(last.metadata, event.Metadata) {
		if value, ok = e.scanEvent(name, event); !ok {
			return "", 0, false
		}
		*last = plainField{name: name, payload: event.Payload, metadata: event.Metadata, value: value}
	}
	steps = plainFieldSteps
	if isConverted {
		steps += textSteps(len(last.value))
	}
	return last.value, steps, last.name == name
}

// plainFieldName returns NAME for the expressions input.NAME and string(input.NAME), and "" for all others.
func plainFieldName(text string) (name string, isConverted bool) {
	if text, isConverted = strings.CutPrefix(text, "string("); isConverted {
		text = strings.TrimSuffix(text, ")")
	}
	name, isInput := strings.CutPrefix(text, "input.")
	if !isInput || strings.ContainsFunc(name, isNotInName) {
		return "", false
	}
	return name, isConverted
}

// scanEvent returns a field of the payload. It also checks the metadata, because invalid metadata fails every expression.
func (e *Evaluator) scanEvent(name string, event *Event) (string, bool) {
	if max(len(event.Payload), len(event.Metadata)) >= stepsPerYield*bytesPerStep && !e.meter.yieldNow() {
		return "", false
	}
	value, ok := scanObject(event.Payload, name)
	if !ok || value == nil {
		return "", false
	}
	if len(event.Metadata) > 0 {
		if _, ok := scanObject(event.Metadata, name); !ok {
			return "", false
		}
	}
	e.meter.setupSteps += len(event.Payload)/bytesPerStep + len(event.Metadata)/bytesPerStep
	return string(value), true
}

func isNotInName(c rune) bool {
	return c != '_' && (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9')
}

// scanObject returns the last member of a JSON object with this name, or nil unless it is a string in valid UTF-8 without
// escapes. It returns false if the text is not a valid object, if the name of a member has an escape, or if a number may
// be too large.
func scanObject(text []byte, name string) (value []byte, ok bool) {
	if len(text) == 0 || text[0] != '{' || !json.Valid(text) {
		return nil, false
	}
	depth, digits := 0, 0
	isName, isWanted := true, false // these describe the next string at depth 1
	for i := 0; i < len(text); i++ {
		switch c := text[i]; c {
		case '"':
			content, hasEscape := stringAt(text, i)
			i += len(content) + 1
			switch {
			case depth > 1:
			case isName && hasEscape:
				return nil, false
			case isName:
				isName, isWanted = false, string(content) == name
				if isWanted {
					value = nil
				}
			case isWanted && !hasEscape && utf8.Valid(content):
				value = content
			}
		case '{', '[':
			depth++
		case '}', ']':
			depth--
		case ',':
			isName, digits = depth == 1, 0
		case '0', '1', '2', '3', '4', '5', '6', '7', '8', '9':
			if digits++; digits > maxPlainDigits || text[i+1] == 'e' || text[i+1] == 'E' {
				return nil, false
			}
		}
	}
	return value, true
}

// FindOversizedNumber returns the first number in a valid JSON text that is too large for expressions, or "". Such a number fails
// every expression over the text.
func FindOversizedNumber(text []byte) string {
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"':
			content, _ := stringAt(text, i)
			i += len(content) + 1
		case c == '-', c >= '0' && c <= '9':
			number := text[i : len(text)-len(bytes.TrimLeft(text[i:], "+-.0123456789eE"))]
			if len(number) > maxPlainDigits || bytes.ContainsAny(number, "eE") {
				if _, err := parseNumber(string(number)); err != nil {
					return string(number)
				}
			}
			i += len(number) - 1
		}
	}
	return ""
}

// stringAt returns the text between the quote at start and its closing quote. The text must be valid JSON.
func stringAt(text []byte, start int) (content []byte, hasEscape bool) {
	end := start + 1
	for text[end] != '"' {
		if text[end] == '\\' {
			hasEscape = true
			end++
		}
		end++
	}
	return text[start+1 : end], hasEscape
}

func isSameSlice(a, b []byte) bool {
	return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0])
}
