// Package output prints the results of commands: tables for people, JSON and YAML for programs.
//
// Text from users, SDKs, workers and nodes can contain control characters, so it must be printed only with this
// package. For example, the name of a worker can be "\x1b[2J". The list of workers must show this name and not clear
// the screen.
package output

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/limpet-dev/limpet/internal/text/input"
)

// The formats of --output.
const (
	Table     = "table" // for people
	Wide      = "wide"  // Table with more columns
	JSON      = "json"
	JSONLines = "jsonl" // JSON with each element of a list on its own line
	YAML      = "yaml"
)

// Formats returns all formats.
func Formats() []string { return []string{Table, Wide, JSON, JSONLines, YAML} }

// ForPrograms reports whether a format is meant for programs, such as JSON or YAML.
func ForPrograms(format string) bool { return format == JSON || format == JSONLines || format == YAML }

// Write prints a value in a format for programs.
func Write(w io.Writer, format string, v any) error {
	var text string
	var err error
	switch format {
	case YAML:
		text, err = encodeYAML(v)
	case JSONLines:
		text, err = encodeJSONLines(v)
	default:
		text, err = encodeJSON(v, "  ")
	}
	if err != nil {
		return fmt.Errorf("print as %s: %w", format, err)
	}
	if _, err := io.WriteString(w, text); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// isControl reports whether r is a control character for terminals. Line breaks don't count, because the formats handle
// them.
func isControl(r rune) bool { return r != '\n' && input.Line(string(r)) != string(r) }

// EscapeControls replaces control characters with escape sequences such as \u001b. These are valid because the
// characters occur only in quoted strings of JSON and YAML.
func EscapeControls(text string) string {
	if !strings.ContainsFunc(text, isControl) {
		return text
	}
	var out strings.Builder
	for _, r := range text {
		if isControl(r) {
			fmt.Fprintf(&out, `\u%04x`, r)
		} else {
			out.WriteRune(r)
		}
	}
	return out.String()
}

func encodeJSON(v any, indent string) (string, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetIndent("", indent)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		return "", fmt.Errorf("encode: %w", err)
	}
	return EscapeControls(b.String()), nil
}

// toJSONTypes converts a value to the types of decoded JSON: maps, lists, strings, numbers and booleans.
func toJSONTypes(v any) (out any, err error) {
	raw, err := json.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("encode: %w", err)
	}
	d := json.NewDecoder(bytes.NewReader(raw))
	d.UseNumber()
	if err := d.Decode(&out); err != nil {
		return nil, fmt.Errorf("decode: %w", err)
	}
	return out, nil
}

func encodeJSONLines(v any) (string, error) {
	v, err := toJSONTypes(v)
	if err != nil {
		return "", err
	}
	list, ok := v.([]any)
	if !ok {
		list = []any{v}
	}
	var out strings.Builder
	for _, x := range list {
		line, err := encodeJSON(x, "")
		if err != nil {
			return "", err
		}
		out.WriteString(line)
	}
	return out.String(), nil
}

func encodeYAML(v any) (string, error) {
	v, err := toJSONTypes(v)
	if err != nil {
		return "", err
	}
	var b bytes.Buffer
	e := yaml.NewEncoder(&b)
	const indent = 2
	e.SetIndent(indent)
	if err := e.Encode(yamlNode(v)); err != nil {
		return "", fmt.Errorf("encode: %w", err)
	}
	return EscapeControls(b.String()), nil
}

// notTextInOldYAML matches the texts that need quotes only for readers of YAML 1.1, such as PyYAML: no is false, and 12:30 is 750.
var notTextInOldYAML = regexp.MustCompile(`^(?i:yes|no|on|off|=|[-+]?\d[\d_]*(:[0-5]?\d)+(\.[\d_]*)?)$`)

func yamlNode(v any) *yaml.Node {
	switch v := v.(type) {
	case map[string]any:
		n := &yaml.Node{Kind: yaml.MappingNode}
		for _, key := range slices.Sorted(maps.Keys(v)) {
			n.Content = append(n.Content, yamlNode(key), yamlNode(v[key]))
		}
		return n
	case []any:
		n := &yaml.Node{Kind: yaml.SequenceNode}
		for _, x := range v {
			n.Content = append(n.Content, yamlNode(x))
		}
		return n
	case string:
		n := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: v}
		if strings.ContainsRune(v, '\n') || strings.ContainsFunc(v, isControl) || notTextInOldYAML.MatchString(v) {
			n.Style = yaml.DoubleQuotedStyle
		}
		return n
	case json.Number:
		tag := "!!int"
		if strings.ContainsAny(v.String(), ".eE") {
			tag = "!!float"
		}
		return &yaml.Node{Kind: yaml.ScalarNode, Tag: tag, Value: v.String()}
	case bool:
		return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!bool", Value: fmt.Sprint(v)}
	}
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!null", Value: "null"}
}

// JSONSuffix is added to the name of a field whose text is JSON. The resulting name is the name of the decoded value:
// input_json contains the decoded text of input.
const JSONSuffix = "_json"

// HasJSON reports whether the field with this name contains JSON as text. The parameter text is true if the field is a
// string. [MessageToMap] adds the decoded value of such a field; see [JSONSuffix].
func HasJSON(name string, text bool) bool {
	return text && slices.Contains([]string{"input", "output", "metadata", "payload"}, name)
}

// decodedJSON returns the value of a JSON text, or nil if the text is not valid JSON.
func decodedJSON(text string) any {
	if !json.Valid([]byte(text)) {
		return nil
	}
	return json.RawMessage(text)
}

// MessageToMap converts a message to maps and lists. The keys are the field names of the .proto file. Unlike protojson, it
// keeps 64-bit integers as numbers, and includes fields that are zero. If a field contains JSON as text, such as the
// input of a run, the map also has the decoded value, for example as input_json.
func MessageToMap(m proto.Message) map[string]any { return convertMessage(m.ProtoReflect()) }

func convertMessage(m protoreflect.Message) map[string]any {
	out := map[string]any{}
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		name := string(f.Name())
		switch {
		case f.IsList():
			list := m.Get(f).List()
			items := make([]any, list.Len())
			for j := range items {
				items[j] = convertValue(f, list.Get(j))
			}
			out[name] = items
		case f.IsMap():
			items := map[string]any{}
			m.Get(f).Map().Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
				items[k.String()] = convertValue(f.MapValue(), v)
				return true
			})
			out[name] = items
		case f.Message() != nil && !m.Has(f):
			out[name] = nil
		default:
			out[name] = convertValue(f, m.Get(f))
			if HasJSON(name, f.Kind() == protoreflect.StringKind) {
				out[name+JSONSuffix] = decodedJSON(m.Get(f).String())
			}
		}
	}
	return out
}

func convertValue(f protoreflect.FieldDescriptor, v protoreflect.Value) any {
	switch {
	case f.Message() != nil:
		return convertMessage(v.Message())
	case f.Enum() != nil:
		if x := f.Enum().Values().ByNumber(v.Enum()); x != nil {
			return string(x.Name())
		}
	}
	return v.Interface()
}
