package limpet

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/jsontype"
)

// This file encodes the arguments and results of methods. Text that isn't UTF-8 gets replacement characters, as
// encoding/json makes them, and its method warns once. Events and the arguments of timers are stored, so for them such text
// is an error. Any other change of a value is an error that names the field.
//
// Each language has its own JSON for bytes. Go's is a Base64 string, and Python's is a plain string if the bytes are UTF-8.
// Hints beside the value have the paths of such strings. All other bytes are an object with the member jsontype.BytesMember.

// maxValueDepth is the limit of encoding/json.
const maxValueDepth = 10_000

// callInput and callOutput are the input and the output of the run of a method, in all languages.
type (
	callInput struct {
		Key   string          `json:"key"`
		Input json.RawMessage `json:"input,omitempty"`
		Hints *valueHints     `json:"hints,omitempty"`
	}
	callOutput struct {
		Output json.RawMessage `json:"output"`
		Hints  *valueHints     `json:"hints,omitempty"`
		// commit is set in the worker of a stored class.
		commit *limpetv1.Commit
	}
)

// valueHints contains the paths of strings that are bytes.
type valueHints struct {
	Base64 []valuePath `json:"base64,omitempty"`
	UTF8   []valuePath `json:"utf8,omitempty"`
}

// valuePath contains the names of members and the indexes of items.
type valuePath []any

func (p valuePath) name(root string) string {
	parts := []string{root}
	for _, part := range p {
		parts = append(parts, fmt.Sprint(part))
	}
	return strings.Join(parts, ".")
}

// warnFunc reports a change of a value. Functions that accept nil for it return an error instead.
type warnFunc func(problem string)

// changeWarning returns a function that logs the first change of a value of the method with this workflow.
func (c *Client) changeWarning(workflow string) warnFunc {
	return func(problem string) {
		if _, hasWarned := c.changedMethods.LoadOrStore(workflow, true); !hasWarned {
			c.cfg.warningLogger().Warn("limpet: a value changes on its way: "+problem, "method", workflow)
		}
	}
}

// encodeValue encodes an argument or a result. It returns nil for struct{}, which stands for no value. root begins the names
// of fields in errors. warn can be nil.
func encodeValue(root string, v any, warn warnFunc) (json.RawMessage, *valueHints, error) {
	if _, isEmpty := v.(struct{}); isEmpty {
		return nil, nil, nil
	}
	check := &sentValue{root: root, warn: warn}
	if err := check.walk(reflect.ValueOf(v), nil); err != nil {
		return nil, nil, err
	}
	raw, err := json.Marshal(v)
	if err != nil || len(check.bytes) == 0 {
		return raw, nil, err
	}
	// The walk also finds fields that encoding/json leaves out.
	var decoded any
	_ = json.Unmarshal(raw, &decoded) // it was encoded just now
	paths := slices.DeleteFunc(check.bytes, func(p valuePath) bool { return !hasString(decoded, p) })
	if len(paths) == 0 {
		return raw, nil, nil
	}
	return raw, &valueHints{Base64: paths}, nil
}

func hasString(decoded any, path valuePath) bool {
	for _, part := range path {
		members, _ := decoded.(map[string]any)
		items, _ := decoded.([]any)
		if i, isIndex := part.(int); isIndex && i < len(items) {
			decoded = items[i]
		} else {
			decoded = members[fmt.Sprint(part)]
		}
	}
	_, ok := decoded.(string)
	return ok
}

// sentValue searches a value for the parts that JSON would change, and collects the paths of its bytes.
type sentValue struct {
	root  string
	warn  warnFunc
	bytes []valuePath
}

func (s *sentValue) walk(v reflect.Value, path valuePath) error {
	for depth := len(path); v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface || depth > maxValueDepth; depth++ {
		if depth > maxValueDepth {
			return fmt.Errorf("%s contains itself, or is nested too deeply", s.root)
		}
		v = v.Elem()
	}
	switch kind := v.Kind(); {
	case !v.IsValid() || jsontype.Implements[json.Marshaler](v.Type()) || jsontype.Implements[encoding.TextMarshaler](v.Type()):
	case kind == reflect.String && !utf8.ValidString(v.String()):
		if s.warn == nil {
			return fmt.Errorf("%s is %.100q: must be UTF-8 text, or else a []byte", path.name(s.root), v.String())
		}
		s.warn(path.name(s.root) + " isn't UTF-8, so its invalid bytes arrive as U+FFFD")
	case jsontype.IsNonFinite(v):
		return fmt.Errorf("%s is %v: must be a finite number", path.name(s.root), v.Float())
	case jsontype.IsBytes(v.Type()):
		s.bytes = append(s.bytes, append(valuePath{}, path...))
	default:
		return s.walkParts(v, path)
	}
	return nil
}

func (s *sentValue) walkParts(v reflect.Value, path valuePath) (err error) {
	switch v.Kind() {
	case reflect.Slice, reflect.Array:
		for i := 0; i < v.Len() && err == nil; i++ {
			err = s.walk(v.Index(i), append(path, i))
		}
	case reflect.Map:
		// The paths are sorted, because a repeated call must have the same input.
		keys := v.MapKeys()
		slices.SortFunc(keys, func(a, b reflect.Value) int { return cmp.Compare(jsontype.MemberName(a), jsontype.MemberName(b)) })
		for _, key := range keys {
			if err = cmp.Or(s.walk(key, path), s.walk(v.MapIndex(key), append(path, jsontype.MemberName(key)))); err != nil {
				break
			}
		}
	case reflect.Struct:
		for _, f := range jsontype.Fields(v.Type()) {
			if field, nilEmbedded := v.FieldByIndexErr(f.Index); nilEmbedded == nil && err == nil {
				err = s.walk(field, append(path, f.Name))
			}
		}
	}
	return err
}

// mayChange matches JSON that encoding/json may decode wrongly.
var mayChange = regexp.MustCompile(`\$limpet\.bytes|\d{16}`)

// adaptValue returns JSON that encoding/json decodes correctly into a value of the type t.
func adaptValue(root string, raw json.RawMessage, hints *valueHints, t reflect.Type, warn warnFunc) (json.RawMessage, error) {
	if jsontype.Implements[json.Unmarshaler](jsontype.WithoutPointers(t)) {
		return raw, nil
	}
	if escape := jsontype.FindHalfCharacter(string(raw)); escape != "" {
		problem := fmt.Sprintf("%s contains %s, which is half of a character", root, escape)
		if warn == nil {
			return nil, errors.New(problem)
		}
		warn(problem + ", and arrives as U+FFFD")
	}
	r := &receivedValue{root: root, utf8: map[string]bool{}}
	for _, path := range cmp.Or(hints, &valueHints{}).UTF8 {
		r.utf8[fmt.Sprintf("%q", path.parts())] = true
	}
	if len(r.utf8) == 0 && !mayChange.Match(raw) {
		return raw, nil
	}
	var decoded any
	in := json.NewDecoder(bytes.NewReader(raw))
	in.UseNumber()
	if err := in.Decode(&decoded); err != nil {
		return nil, err
	}
	if decoded = r.adapt(decoded, t, nil); r.err != nil || !r.hasChanged {
		return raw, r.err
	}
	return json.Marshal(decoded)
}

// parts returns the path as texts. An index that was decoded from JSON is a float64.
func (p valuePath) parts() (texts []string) {
	for _, part := range p {
		if index, ok := part.(float64); ok {
			part = int(index)
		}
		texts = append(texts, fmt.Sprint(part))
	}
	return texts
}

// receivedValue converts the bytes of other languages to Base64, and finds numbers that would lose digits although
// no float type asks for that.
type receivedValue struct {
	root       string
	utf8       map[string]bool // by quoted path
	hasChanged bool
	err        error
}

func (r *receivedValue) adapt(value any, t reflect.Type, path valuePath) any {
	if t = jsontype.WithoutPointers(t); jsontype.Implements[json.Unmarshaler](t) {
		return value
	}
	switch v := value.(type) {
	case json.Number:
		if f, _ := v.Float64(); t.Kind() == reflect.Interface && !strings.ContainsAny(v.String(), ".eE") && strconv.FormatFloat(f, 'f', -1, 64) != v.String() {
			r.err = cmp.Or(r.err, fmt.Errorf("%s is %s: must be between -2^53 and 2^53 for the type any; send it as a string, or use an int64", path.name(r.root), v))
		}
	case string:
		if jsontype.IsBytes(t) && r.utf8[fmt.Sprintf("%q", path.parts())] {
			r.hasChanged = true
			return base64.StdEncoding.EncodeToString([]byte(v))
		}
	case []any:
		for i := range v {
			v[i] = r.adapt(v[i], partType(t, ""), append(path, i))
		}
	case map[string]any:
		if text, ok := v[jsontype.BytesMember]; ok && jsontype.IsBytes(t) {
			r.hasChanged = true
			if text == true { // a Buffer of Node.js, with a list of numbers
				return v["data"]
			}
			return text
		}
		for name := range v {
			v[name] = r.adapt(v[name], partType(t, name), append(path, name))
		}
	}
	return value
}

// partType returns the type of a member or an item. If t has none, it returns a type that adapt leaves alone.
func partType(t reflect.Type, member string) reflect.Type {
	switch t.Kind() {
	case reflect.Interface:
		return t
	case reflect.Slice, reflect.Array, reflect.Map:
		return t.Elem()
	case reflect.Struct:
		for _, f := range jsontype.Fields(t) {
			if strings.EqualFold(f.Name, member) {
				return f.Type
			}
		}
	}
	return reflect.TypeFor[json.RawMessage]()
}

// decodeArgument decodes the argument of a call. It is stricter than [json.Unmarshal], which would turn a missing argument
// or a misspelled field into a zero value.
func decodeArgument[In any](call callInput, warn warnFunc) (in In, err error) {
	t := reflect.TypeFor[In]()
	if len(call.Input) == 0 || string(call.Input) == "null" {
		switch t.Kind() {
		case reflect.Pointer, reflect.Interface, reflect.Slice, reflect.Map:
		default:
			if t != reflect.TypeFor[struct{}]() {
				err = fmt.Errorf("the argument is missing: must be a %v", t)
			}
		}
		return in, err
	}
	raw, err := adaptValue("input", call.Input, call.Hints, t, warn)
	if err != nil {
		return in, err
	}
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&in); err != nil {
		return in, errors.New(strings.TrimPrefix(err.Error(), "json: "))
	}
	return in, nil
}

// decodeResult decodes the result of a call.
func decodeResult[Out any](result callOutput, warn warnFunc) (out Out, err error) {
	raw, err := adaptValue("output", result.Output, result.Hints, reflect.TypeFor[Out](), warn)
	if err == nil && len(raw) > 0 {
		err = json.Unmarshal(raw, &out)
	}
	return out, err
}
