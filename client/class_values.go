package limpet

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/jsontype"
	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// This file encodes the arguments and results of methods. A value that encoding/json would change is an error that names the field.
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

// encodeValue encodes an argument or a result. It returns nil for struct{}, which stands for no value. root begins the names
// of fields in errors.
func encodeValue(root string, v any) (json.RawMessage, *valueHints, error) {
	if _, isEmpty := v.(struct{}); isEmpty {
		return nil, nil, nil
	}
	check := &sentValue{root: root}
	if err := check.walk(reflect.ValueOf(v), nil); err != nil {
		return nil, nil, err
	}
	raw, err := json.Marshal(v)
	if !utf8.Valid(raw) { // from a method MarshalJSON
		return nil, nil, fmt.Errorf("%s is %.100q: must be UTF-8 text", root, raw)
	}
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
	case !v.IsValid() || jsontype.Implements[json.Marshaler](v.Type()):
	case jsontype.Implements[encoding.TextMarshaler](v.Type()):
		if marshaler, ok := reflect.TypeAssert[encoding.TextMarshaler](statejson.ShallowCopy(v).Addr()); ok {
			text, _ := marshaler.MarshalText() // json.Marshal reports the error
			return s.walk(reflect.ValueOf(string(text)), path)
		}
	case kind == reflect.String && !utf8.ValidString(v.String()):
		return fmt.Errorf(`%s is %.100q: must be UTF-8 text; use a []byte, or strings.ToValidUTF8(text, "?")`, path.name(s.root), v.String())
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
