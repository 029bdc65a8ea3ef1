package input

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/limpet-dev/limpet/internal/text/jsontext"
)

// MaxDepth is the maximum depth of nested lists and objects. Published SDKs fail at a depth of
// about 1000, without reporting an error, and they nest a payload in objects of their own.
const MaxDepth = 500

// CompactJSON is like [JSON], and also removes the white space between the tokens.
func CompactJSON(field, text string) (string, error) {
	if compact, ok := jsontext.Compact(strings.TrimSpace(text), MaxDepth); ok && utf8.ValidString(compact) {
		if len(compact) < len(text) { // callers store the result, which must not keep the memory of the white space
			compact = strings.Clone(compact)
		}
		return compact, nil
	}
	checked, err := JSON(field, []byte(text)) // only an empty or invalid text is parsed twice
	return string(checked), err
}

// JSON validates a JSON text, and removes white space around it. It returns {} for an empty text.
func JSON(field string, text []byte) ([]byte, error) {
	text = bytes.TrimSpace(text)
	if len(text) == 0 {
		return []byte("{}"), nil
	}
	if !utf8.Valid(text) {
		return nil, Invalid(field, string(text), "must be JSON in valid UTF-8", "")
	}
	if !json.Valid(text) {
		return nil, Invalid(field, string(text), "must be valid JSON: "+syntaxError(text), "")
	}
	if exceedsDepth(text, MaxDepth) {
		return nil, Invalid(field, string(text), fmt.Sprintf("must have at most %d levels of nested lists and objects", MaxDepth), "use a flatter structure")
	}
	return text, nil
}

// Object validates the text of a JSON object. It returns nil for an empty text, for null, and for
// an object without fields.
func Object(field string, text []byte) ([]byte, error) {
	text, err := JSON(field, text)
	switch {
	case err != nil:
		return nil, err
	case string(text) == "null":
		return nil, nil
	case text[0] != '{':
		return nil, Invalid(field, string(text), "must be a JSON object", `for example {"key":"value"}`)
	case len(bytes.TrimSpace(text[1:len(text)-1])) == 0:
		return nil, nil
	}
	return text, nil
}

// Payload is like [Object], but returns {} instead of nil, because SDKs always decode payloads as
// an object.
func Payload(field string, text []byte) ([]byte, error) {
	text, err := Object(field, text)
	if err == nil && text == nil {
		text = []byte("{}")
	}
	return text, err
}

// syntaxError returns a description of the first syntax error and its position.
func syntaxError(text []byte) string {
	var v json.RawMessage
	err := json.Unmarshal(text, &v)
	if s, ok := errors.AsType[*json.SyntaxError](err); ok {
		return fmt.Sprintf("%v at byte %d", s, s.Offset)
	}
	return fmt.Sprint(err)
}

// exceedsDepth reports whether lists and objects in a valid JSON text are nested deeper than the
// limit. It first counts all lists and objects, which is fast. Usually there are fewer than the
// limit, so they can't be nested too deeply.
func exceedsDepth(text []byte, limit int) bool {
	if bytes.Count(text, []byte("["))+bytes.Count(text, []byte("{")) <= limit {
		return false
	}
	depth, quoted := 0, false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case quoted && c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == '[' || c == '{':
			if depth++; depth > limit {
				return true
			}
		case c == ']' || c == '}':
			depth--
		}
	}
	return false
}

// AppendJSONString appends text as a JSON string, like encoding/json without its escapes for HTML. Text in printable
// ASCII without quotes and backslashes needs no encoder.
func AppendJSONString(to []byte, text string) []byte {
	if !strings.ContainsFunc(text, func(c rune) bool { return c < ' ' || c > '~' || c == '"' || c == '\\' }) {
		return append(append(append(to, '"'), text...), '"')
	}
	var quoted bytes.Buffer
	e := json.NewEncoder(&quoted)
	e.SetEscapeHTML(false)
	_ = e.Encode(text) // every string can be encoded
	return append(to, bytes.TrimSpace(quoted.Bytes())...)
}
